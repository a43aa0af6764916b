// Shovels and moves: their forms, their pages, and the page of the queue that they consume.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { Shop } from "./support/shop.mjs";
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

test("shovel that discards its messages has a warning in its headline and in the list", async (t) => {
  const host = await cluster.vhost("discarding");
  await host.run("queue create outbox --type classic");
  await host.run("exchange create nowhere --type direct");
  await host.publish("outbox --queue", ...numbered("message", 12));
  await host.as("admin").run("link create leak --src-queue outbox --dest-exchange nowhere");

  const tab = await newTab(t, host);
  await tab.open("/link?name=leak", { heading: /has discarded 12 messages/ });
  await tab.audit();
  await tab.open("/links", { heading: /^1 of 1 link has discarded messages/ });
  assert.match(await tab.text("tbody .warn"), /12/);
  assert.match(await host.text("link list"), /12 message\(s\) discarded/);

  await host.as("admin").run("link create leak --src-queue outbox --dest-queue archive");
  await tab.open("/link?name=leak", { heading: /is running\.$/ });
});

test("move that fails halfway says how many messages have moved", async (t) => {
  await shop.run("queue create plenty --type classic");
  await shop.run("queue create narrow --type classic --max-length 100 --overflow reject-publish");
  await shop.publish("plenty --queue", ...numbered("message", 150));

  const tab = await newTab(t, shop);
  await tab.open("/actions/move?name=plenty", { heading: /^Move 150 messages/ });
  await tab.fill({ "To queue": "narrow" });
  await tab.press("Move");
  await tab.notice(/100 messages were moved from plenty to narrow. The others stay in plenty/);
  assert.doesNotMatch(await tab.text(".notice"), /nothing was stored/);
  assert.deepEqual([(await shop.counters("plenty")).ready, (await shop.counters("narrow")).ready], [50, 100]);
});

for (const type of ["standard", "classic", "quorum"]) {
  test(`${type}: move leaves the messages that stay untouched`, async (t) => {
    const [source, target] = [`${type}-source`, `${type}-target`];
    for (const queue of [source, target]) await shop.run(`queue create ${queue} --type ${type}`);
    await shop.publish(`${source} --queue`, ...numbered("message", 300));

    const tab = await newTab(t, shop);
    await tab.open(`/actions/move?name=${source}`, { heading: /^Move 300 messages/ });
    await tab.fill({ "To queue": target, Messages: "10" });
    await tab.press("Move");
    await tab.notice(/10 messages were moved/);

    const channel = await Shop.empty(t, shop).channel("worker");
    const { content, fields, properties } = await channel.get(source);
    assert.deepEqual([content.toString(), fields.redelivered, properties.headers?.["x-delivery-count"]], ["message 11", false, undefined]);
  });
}
