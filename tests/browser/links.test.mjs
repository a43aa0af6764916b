// Shovels and moves: their forms, their pages, and the page of the queue that they consume.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { numbered, startSuite } from "./support/suite.mjs";

/** A move that waits for a quota notices its deletion only when its request times out, after 30 s. */
const RESUME_MS = 120_000;

const { cluster, newTab } = await startSuite();
const shop = await cluster.vhost("shop");

test("shovel is added, paused, resumed and deleted, and its queue says that it waits", async (t) => {
  await shop.run("queue create outbox --type quorum");
  const tab = await newTab(t, shop);
  await tab.open("/links", { heading: /has no link/ });
  await tab.press("Add a shovel");

  await tab.fill({ Name: "relay", "Source queue": "outbox", "Destination queue": "archive" });
  await tab.fill({ "Destination URI": "amqp://ann:hunter2@example.com" });
  await tab.press("Save", { status: 422 });
  await tab.notice(/example\.com/);
  assert.doesNotMatch(await tab.page.content(), /hunter2/);

  // The hidden URI must not turn into this virtual host.
  await tab.press("Save", { status: 422 });
  await tab.fill({ "Destination URI": "" });
  await tab.press("Save");
  await tab.waitFor("h1", /shovel relay is running/);
  await shop.publish("outbox --queue", "first");
  await tab.waitFor("main", /It has moved 1 message/);

  await tab.press("Pause");
  await tab.waitFor("h1", /shovel relay is paused/);
  await shop.publish("outbox --queue", "second");
  await tab.open("/queue?name=outbox", { heading: /^outbox waits for the shovel relay, which is paused/ });
  assert.doesNotMatch(await tab.text("#remedies"), /consumer/);
  await tab.audit();

  await tab.press("Resume relay");
  await tab.press("Resume", { within: "form.confirm" });
  await eventually(async () => assert.deepEqual(await shop.peek("archive"), ["first", "second"]));

  await tab.press("Delete");
  await tab.press("Delete", { within: "form.confirm" });
  assert.deepEqual(await shop.run("link list"), []);
});

test("blocked shovel is listed first, and says why", async (t) => {
  for (const queue of ["source", "full --argument x-max-length=1 --argument x-overflow=reject-publish"]) {
    await shop.run(`queue create ${queue} --type classic`);
  }
  await shop.publish("source --queue", ...numbered("message", 3));
  await shop.as("admin").run("link create all-right --src-queue idle --dest-queue elsewhere");
  await shop.as("admin").run("link create stuck --src-queue source --dest-queue full");

  const tab = await newTab(t, shop);
  await tab.open("/links", { heading: /^1 of 2 links is blocked/ });
  assert.match(await tab.text("tbody tr:first-child"), /stuck/);
  await tab.audit();

  await tab.open("/queue?name=source", { heading: /waits for the shovel stuck, which is blocked/ });
  assert.match(await tab.text("#remedies"), /The last attempt failed: .*full/);
});

test("move that takes long continues without the browser", async (t) => {
  const limited = await cluster.vhost("limited");
  for (const queue of ["slow", "arrived"]) await limited.run(`queue create ${queue} --type quorum`);
  await limited.publish("slow --queue", ...numbered("message", 3));
  // These messages use up the quota of each node for a long time.
  await cluster.cli.run("quota set --of-vhost limited --messages-per-second 1");
  await Promise.all(cluster.nodes.map(async (node) => {
    const local = limited.with({ QUORATE_NODES: node.address("client") });
    local.startPublisher("amq.fanout", 1_000, String);
    await eventually(() => assert.rejects(local.run("publish amq.fanout probe --timeout 2s"), /timed out|TIMEOUT|within/i));
  }));

  const tab = await newTab(t, limited);
  await tab.open("/actions/move?name=slow", { heading: /^Move 3 messages/ });
  await tab.fill({ "To queue": "arrived" });
  await tab.press("Move");
  await tab.notice(/The move of 3 messages from slow to arrived continues/);
  await tab.audit();
  await tab.page.close();

  await cluster.cli.run("quota delete --of-vhost limited");
  await eventually(async () => assert.deepEqual(await limited.peek("arrived"), numbered("message", 3)), RESUME_MS);
});

test("user with a token moves messages on the command line", async () => {
  for (const queue of ["by-token", "moved"]) await shop.run(`queue create ${queue} --type quorum`);
  await shop.publish("by-token --queue", "one", "two");

  assert.deepEqual(await shop.run("move by-token moved --yes"), [{ moved: 2, unknown: 0 }]);
  assert.deepEqual(await shop.peek("moved"), ["one", "two"]);
});
