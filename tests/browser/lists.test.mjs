// Searches, long lists, and what the lists say about a queue.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { createTopic, numbered, startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();
const [shop, slow] = await Promise.all([cluster.vhost("shop"), cluster.vhost("slow")]);

// This queue builds up while the first tests run.
await createTopic(slow, "jobs", "worker");
slow.startStuckConsumer("worker --credit 1");
slow.startPublisher("jobs", 5, (number) => `job ${number}`);

test("search of waiting messages stops at its budget, and can be continued", async (t) => {
  await createTopic(shop, "orders", "packing");
  await shop.publish("orders", "first needle", ...numbered("hay", 9_999));
  await shop.publish("orders --header region=eu", "second needle");
  const tab = await newTab(t, shop);
  await tab.open("/queue?name=packing");

  await tab.fill({ Text: "needle" });
  await tab.press("Search");
  assert.match(await tab.text("#messages"), /Found 1 among 10,000 messages.*first needle/s);
  await tab.press("Continue the search");
  assert.match(await tab.text("#messages"), /reached the end.*second needle/s);
});

test("dead letters beyond the listed ones are grouped, found and retried", async (t) => {
  await createTopic(shop, "emails", "mailer --delivery-limit 0");
  await shop.publish("emails", ...numbered("rejected", 120));
  await shop.consume("mailer --reject --yes", 120);
  await shop.publish("emails --header template=v2", ...numbered("failed", 2));
  await shop.consume("mailer --nack", 2);
  const tab = await newTab(t, shop);
  await tab.open("/dead-letters", { heading: /^122 messages failed/ });

  await tab.press("Group all by cause");
  assert.match(await tab.text("main h2"), /mailer rejected 120 messages\n2 messages failed in mailer/);

  await tab.fill({ "Header or property": "template=v2" });
  await tab.press("Search");
  assert.match(await tab.text("main h2"), /^Found 2 of 122 dead letters/);
  await tab.audit();
  await tab.press("Retry these 2 in mailer");
  await tab.press("Retry");
  assert.deepEqual(await shop.peek("mailer"), numbered("failed", 2));
});

test("dashboard and top both report a queue that does not keep up", async (t) => {
  const tab = await newTab(t, slow);
  await tab.open("/queue?name=worker");

  // On a busy machine, the queue may already be behind.
  await tab.waitFor("h1", /^worker is (falling behind|behind|\d+ minutes? behind)/);
  await eventually(async () => {
    const [{ queues }] = await slow.run("top --once --interval 200ms");
    assert.match(queues.find((row) => row.name === "worker").state, /behind$/);
  });
});

test("paused queue is marked wherever it is listed", async (t) => {
  await slow.run("queue pause worker");
  const tab = await newTab(t, slow);

  for (const page of ["/", "/queues", "/topic?name=jobs", "/message?name=jobs&offset=0", "/connections"]) {
    await tab.open(page);
    await tab.waitFor("main", /worker(\s+|\s+standard queue |: held .*)\(paused\)/);
  }
  for (const command of ["queue list", "topic describe jobs"]) {
    await slow.with({ QUORATE_OUTPUT: undefined }).paste(`quorate ${command} | grep -q 'worker.*paused'`);
  }
});

test("search that failed at first is shown once, and is not repeated", async (t) => {
  const tab = await newTab(t, shop);
  await tab.open("/topic?name=late&key=7", { status: 404 });
  const events = tab.url(await tab.page.getAttribute("body", "data-events"));

  await createTopic(shop, "late");

  await tab.waitFor("#updates", /^Refresh$/);
  assert.ok(await tab.page.locator("#gone").isHidden());
  // This call returns only if the node ends the stream.
  assert.match(await (await tab.page.request.get(events)).text(), /Stored messages/);
});

test("list in a changing order shows each queue once", async (t) => {
  const names = Array.from({ length: 52 }, (_, index) => `many-${10 + index}`);
  const queues = names.map((name) => ({ name, vhost: "shop", durable: true, auto_delete: false, arguments: {} }));
  await shop.run("definitions import", cluster.write("queues.json", JSON.stringify({ queues })));
  const tab = await newTab(t, shop);
  await tab.open("/queues?contains=many&sort=unsettled");

  await createTopic(shop, "bursts");
  await shop.run("queue bind many-61 bursts");
  await shop.publish("bursts", "moves the last row to the top");
  await tab.press("Show all 52");

  assert.deepEqual((await tab.text("tbody th a")).split("\n"), ["many-61", ...names.slice(0, -1)]);
});
