// In a shop with RabbitMQ's usual topologies, each unhealthy queue is reported, and no healthy one is.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { Shop } from "./support/shop.mjs";
import { startSuite } from "./support/suite.mjs";

/** A queue is behind after a minute, and the stuck reader of the stream first needs some seconds to use up its prefetch. */
const DIAGNOSIS_MS = 120_000;

const { cluster, newTab } = await startSuite();
const cli = await cluster.vhost("shop");
const shop = await Shop.open(cluster, cli);
after(() => shop.close());

const declare = (name, settings = {}) => shop.publisher.assertQueue(name, { arguments: settings });
const toQueue = (name) => ({ "x-dead-letter-exchange": "", "x-dead-letter-routing-key": name });

// The consumer of billing hangs, and the mailer rejects three messages.
await shop.consume("billing", () => {});
await shop.failEmails(3);

// The consumer of payments never starts, so that queue is parked. Its first message has passed through a delay queue.
await declare("payments");
await declare("payments.delay", { "x-message-ttl": 1, ...toQueue("payments") });
shop.publish("", "payments.delay", "delayed");
await eventually(async () => assert.equal((await cli.counters("payments")).ready, 1));
shop.publish("", "payments", "direct");

// The consumer of exports has stopped. The queue has the same arguments as a delay queue.
await declare("exports", { "x-message-ttl": 300_000, ...toQueue("mailer.dlq") });
await (await shop.consume("exports")).close();
shop.publish("", "exports", "export");

// The consumer of sms rejects every message, so that none gets old.
await declare("sms", toQueue("sms.retry"));
await declare("sms.retry", { "x-message-ttl": 1_000, ...toQueue("sms") });
await shop.consume("sms", (channel, message) => channel.reject(message, false));
shop.publish("", "sms", "text");

// The consumer of imports has never started. The queue has the same arguments as a delay queue.
await declare("imports.dlq");
await declare("imports", { "x-message-ttl": 300_000, ...toQueue("imports.dlq") });
shop.publish("", "imports", "import");

// The key of this delay queue has a typing error.
await declare("invoices.delay", { "x-message-ttl": 1, ...toQueue("invocies") });
shop.publish("", "invoices.delay", "invoice");

// One consumer of the stream hangs.
await shop.consume("audit", () => {}, { arguments: { "x-stream-offset": "first" } });

shop.startTraffic(4);

/** Each unhealthy queue, with its state in the dashboard and in `top`. */
const UNHEALTHY = {
  billing: [/only consumer is stuck/, /^stuck, behind$/],
  exports: [/no consumer/, /^no consumer, behind$/],
  imports: [/no consumer/, /^no consumer, behind$/],
  "invoices.delay": [/reach no queue/, /^expired messages reach no queue, drops messages/],
  "mailer.dlq": [/holds 3 dead letters/, /^holds dead letters$/],
  sms: [/dead-letters messages \(rejected\)/, /^dead-letters messages \(rejected\)$/],
};
const row = (name) => `[id="queue-${name}"]`;

test("lists and the drawing show types, policies, header conditions and streams", async (t) => {
  const tab = await newTab(t, cli);

  await tab.open("/queues");
  await tab.audit();
  assert.match(await tab.text(row("packing")), /orders: order\.paid.*quorum policy limit/s);
  assert.match(await tab.text(row("printer")), /documents: format=pdf.*classic/s);
  assert.match(await tab.text("#streams tbody"), /^\s*audit\s+It retains messages for 7d\./);

  await tab.open("/topics");
  assert.match(await tab.text("#topic-notifications"), /fanout/);
  await tab.open("/topic?name=orders");
  assert.match(await tab.text("#bindings svg"), /topic exchange.*billing\s+quorum queue.*audit\s+stream/s);
  assert.doesNotMatch(await tab.text("main"), /leased|subject/i);
});

test("page of a plain queue states only what applies to it", async (t) => {
  const tab = await newTab(t, cli);

  await tab.open("/queue?name=payments");
  assert.match(await tab.text("#about"), /only the default exchange.*Dead lettersdropped/s);
  assert.doesNotMatch(await tab.text("#changes"), /Seek/);
  await assert.rejects(cli.run("queue seek payments earliest --yes"), /can only delete/);
});

test("delayed message has not failed, and its queue says where it goes and when", async (t) => {
  const tab = await newTab(t, cli);

  await tab.open("/queue?name=reminders.delay", { heading: /^reminders\.delay delays its messages/ });
  await tab.waitFor("main", /After at most 5m, each message goes to the exchange notifications\. It holds \d+ messages?\. The next leaves at/);
  assert.equal(await tab.text("#remedies"), "");

  await tab.open("/dead-letters", { heading: /^3 messages failed, and wait in mailer\.dlq\.$/ });
  await cli.run("discard payments --queued --yes");
  assert.deepEqual(await cli.peek("payments"), ['"delayed"', '"direct"']);

  await tab.open("/queue?name=payments");
  await tab.page.locator("#messages tbody a").first().click();
  await tab.waitFor("h1", /In payments, it is waiting for a consumer/);
});

test("dashboard, top, describe and the metrics report the unhealthy queues, and no others", async (t) => {
  const tab = await newTab(t, cli);
  await tab.open("/queues");

  await eventually(async () => {
    const reader = (await cli.run("queue list")).flat().find(({ type, state }) => type === "stream-reader" && state !== "reads a stream");
    UNHEALTHY[reader.stats.name] = UNHEALTHY.billing;
    for (const [name, [state]] of Object.entries(UNHEALTHY)) assert.match(await tab.text(`${row(name)} span:is(.warn, .bad)`), state);
  }, DIAGNOSIS_MS);
  const reported = await tab.text("tbody tr:has(.warn, .bad) th a");
  assert.deepEqual(reported.split("\n").sort(), Object.keys(UNHEALTHY).sort());

  await tab.page.goto(new URL("/?vhost=/", tab.node.url).href);
  await tab.waitFor("h1", /Messages are dropped in shop/);
  await tab.open("/", { heading: /invoices.delay drops messages/ });
  await tab.waitFor("#problems", /invoices.delay.*billing is behind/s);
  assert.match(await tab.text("main"), /Dead letters\s+3/);

  await tab.open("/queue?name=billing");
  assert.match(await tab.text("#remedies"), /after the consumer timeout of 30m/);

  const [{ queues }] = await cli.run("top --once --rows 100 --interval 1s");
  for (const { name: queue, state } of queues.filter(({ vhost }) => vhost === "shop")) {
    const healthy = { "imports.dlq": /^no consumer$/, payments: /^parked$/ }[queue] ?? /^(keeps up|delays messages|reads a stream)$/;
    assert.match(state, UNHEALTHY[queue]?.[1] ?? healthy, queue);
    assert.equal((await cli.queue(queue)).state, state, queue);
  }

  const metrics = await (await fetch(`http://${cluster.nodes[0].address("http")}/metrics`)).text();
  const queuesWhere = (metric, test) => {
    const samples = metrics.matchAll(new RegExp(`^quorate_queue_${metric}{.*vhost="shop",queue="(.+)"} (\\d+)`, "gm"));
    return [...samples].filter(([, , value]) => test(Number(value))).map(([, name]) => name).sort();
  };
  assert.deepEqual(queuesWhere("oldest_due_timestamp_seconds", (due) => Date.now() / 1_000 - due > 60), Object.keys(UNHEALTHY).filter((name) => /behind/.test(UNHEALTHY[name][1])).sort());
  assert.deepEqual(queuesWhere("failed_messages", (count) => count > 0), ["invoices.delay", "mailer", "sms", "webhooks"]);

  const perObject = (await Promise.all(cluster.nodes.map(async (node) => (await fetch(`http://${node.address("http")}/metrics/per-object`)).text()))).join();
  assert.match(perObject, /^rabbitmq_queue_messages_unacked{vhost="shop",queue="audit"} [1-9]/m);

});

test("connections of a queue include its publishers", async () => {
  await declare("flooded");
  await shop.publisher.bindQueue("flooded", "amq.topic", "flood.*");
  const channel = await shop.channel("flooder");
  channel.publish("amq.topic", "flood.now", Buffer.from("more"));
  await channel.waitForConfirms();

  assert.deepEqual((await cli.run("connection list --queue flooded")).flat().map(({ name }) => name), ["flooder"]);
  const ofStream = (await cli.run("connection list --queue audit")).flat().map(({ name }) => name);
  assert.equal(ofStream.filter((name) => name === "audit-1").length, 2);
});

test("retried dead letter arrives with the exchange and routing key that it was published with", async (t) => {
  await declare("refunds", toQueue("refunds.dlq"));
  await declare("refunds.dlq");
  await shop.publisher.bindQueue("refunds", "amq.topic", "refund.*");
  const addresses = [];
  await shop.consume("refunds", (channel, message) => {
    addresses.push(`${message.fields.exchange} ${message.fields.routingKey}`);
    if (addresses.length === 1) channel.reject(message, false);
    else channel.ack(message);
  });
  shop.publish("amq.topic", "refund.due", "refund");

  const tab = await newTab(t, cli);
  await tab.open("/dead-letters?name=refunds.dlq", { heading: /^1 message failed/ });
  await cli.paste(await tab.text("main .cmd"));

  await eventually(() => assert.deepEqual(addresses, ["amq.topic refund.due", "amq.topic refund.due"]));
});

test("messages that expire before any consumer has started are dead letters, with a caution", async (t) => {
  await declare("reports.dlq");
  await declare("reports", { "x-message-ttl": 1, ...toQueue("reports.dlq") });
  shop.publish("", "reports", "report");
  await eventually(async () => assert.equal((await cli.counters("reports.dlq")).ready, 1));

  const tab = await newTab(t, cli);
  await tab.open("/dead-letters?name=reports.dlq", { heading: /^1 message failed/ });
  await tab.waitFor("main", /reports has never had a consumer\. If it only delays messages, do not discard them/);
});
