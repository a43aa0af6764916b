// Follows each piece of advice that has a button, exactly as it is offered. The problem must end, and no message may be lost
// without the operator's consent.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { Shop } from "./support/shop.mjs";
import { numbered, startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();

/** A virtual host of its own with the queue `jobs`, a tab, and a channel. */
async function start(t, name, settings = {}) {
  const cli = await cluster.vhost(name);
  const shop = Shop.empty(t, cli);

  const channel = await shop.channel("checkout");
  await channel.assertQueue("jobs", { arguments: settings });

  /** Resolves to whether the message was confirmed. */
  const send = (text, queue = "jobs") =>
    new Promise((resolve) => channel.sendToQueue(queue, Buffer.from(text), { messageId: text }, (error) => resolve(!error)));
  return { cli, shop, channel, send, tab: await newTab(t, cli) };
}

/** Presses the button of a remedy of `jobs`, and checks that it opens a short form that needs no input. */
async function openRemedy(tab, label, consequence) {
  await tab.open("/queue?name=jobs");
  await tab.waitFor("#remedies .todo a", new RegExp(label));
  await tab.press(label, { within: "#remedies" });

  assert.match(await tab.text("#verdict"), consequence);
  const values = await tab.page.locator("form.confirm dd input").evaluateAll((inputs) => inputs.map((input) => input.value));
  assert.ok(values.length <= 1 && values.every(Boolean), `${values}`);
  await tab.audit();
}

const requeuePoison = (channel, message) => (message.content.toString() === "poison" ? channel.nack(message) : channel.ack(message));

test("poison message is set aside as a dead letter, also from its trace", async (t) => {
  const { cli, shop, send, tab } = await start(t, "poison");
  await shop.consume("jobs", requeuePoison);
  for (const text of ["poison", "good"]) await send(text);
  await openRemedy(tab, "Set aside", /becomes a dead letter, which you can retry.*100,000 dead letters or 1.07 GB/s);

  await eventually(async () => {
    await tab.open("/trace?find=poison");
    assert.match(await tab.text(".history"), /\d+ attempts failed, the last by jobs-1/);
  });
  assert.equal(await tab.page.locator(".history li").count(), 2);
  await tab.press("Set aside");
  await tab.press("Set aside", { within: "form.confirm" });

  await eventually(async () => assert.deepEqual(await cli.peek("jobs --state dead"), ["poison"]));
  assert.deepEqual(await cli.peek("jobs"), []);
  assert.equal((await cli.counters("jobs")).dropped, 0);

  await tab.waitFor("#remedies", /Review its 1 dead letter/);
  await tab.press("Review them");
  await tab.waitFor("main", /poison/);
});

test("poison message that is set aside waits for a missing dead-letter exchange", async (t) => {
  const { cli, shop, channel, send, tab } = await start(t, "exchange", { "x-dead-letter-exchange": "missing" });
  await shop.consume("jobs", requeuePoison);
  await send("poison");

  await openRemedy(tab, "Set aside", /goes to the dead-letter exchange missing.*others that it has prefetched/s);
  assert.match(await tab.text("form.confirm"), /at-least-once.*Dead letters wait until you create the dead-letter exchange missing/s);
  await tab.press("Set aside", { within: "form.confirm" });
  await eventually(async () => assert.equal((await cli.counters("jobs")).dead, 1));

  await channel.assertQueue("failed");
  await channel.assertExchange("missing", "fanout");
  await channel.bindQueue("failed", "missing", "");
  assert.deepEqual(await cli.consume("failed", 1), ["poison"]);
});

test("rejected messages are kept from then on", async (t) => {
  const { cli, shop, send, tab } = await start(t, "rejects");
  await shop.consume("jobs", (channel, message) => channel.reject(message, false));
  await send("lost");

  await openRemedy(tab, "Keep them", /a rejected message becomes a dead letter/);
  await tab.press("Keep them", { within: "form.confirm" });
  await send("kept");

  await eventually(async () => assert.deepEqual(await cli.peek("jobs --state dead"), ["kept"]));
  assert.equal((await cli.counters("jobs")).dropped, 1);
  assert.doesNotMatch(await tab.text("#remedies"), /Keep them/);
});

test("paused queue and paused link continue", async (t) => {
  const { cli, channel, send, tab } = await start(t, "pauses");
  await channel.assertQueue("archive");
  await cli.as("admin").run("link create relay --src-queue jobs --dest-queue archive --paused");
  await cli.run("queue pause jobs");
  await send("waiting");

  await openRemedy(tab, "Resume", /receive the ready messages immediately/);
  await tab.press("Resume", { within: "form.confirm" });

  await openRemedy(tab, "Resume relay", /moves the waiting messages at once/);
  await tab.press("Resume", { within: "form.confirm" });
  await eventually(async () => assert.deepEqual(await cli.peek("archive"), ["waiting"]));
});

test("dead letters of a topic without a queue can be retried after the queue is created", async (t) => {
  const { cli, channel, send, tab } = await start(t, "unread", { "x-dead-letter-exchange": "failed" });
  await cli.run("topic create failed --retention-age 1h");
  await send("poison");
  channel.reject(await channel.get("jobs"), false);

  await tab.open("/dead-letters");
  await tab.waitFor("main", /Create a queue/);
  await tab.press("Create a queue for failed");
  await tab.press("Create", { within: "form.confirm" });

  await eventually(async () => assert.deepEqual(await cli.peek("failed"), ["poison"]));
});

test("every queue that drops messages is named on the overview, also in another virtual host", async (t) => {
  const { channel, send, tab } = await start(t, "losses");
  const queues = numbered("leaking", 8);
  for (const queue of queues) {
    await channel.assertQueue(queue, { arguments: { "x-max-length": 0 } });
    await send("lost", queue);
  }

  await tab.open("/", { heading: /^The cluster is healthy\. leaking \d drops messages\.$/ });
  await tab.waitFor("#problems", /5 more queues drop messages/);
  const problems = await tab.text("#problems");
  assert.deepEqual(queues.filter((queue) => !problems.includes(queue)), []);
  await tab.audit();

  const other = await newTab(t, await cluster.vhost("calm"));
  await other.open("/", { heading: /Messages are dropped in/ });
  assert.match(await other.text("#problems"), /losses/);
});

test("every topic that discards messages is named on the overview", async (t) => {
  const { channel, tab } = await start(t, "typos");
  const topics = numbered("misspelt", 3);
  for (const topic of topics) await channel.assertExchange(topic, "direct");
  const timer = setInterval(() => topics.forEach((topic) => channel.publish(topic, "payed", Buffer.alloc(0))), 200);

  try {
    await tab.open("/");
    await tab.waitFor("#problems", /3 topics drop messages.*misspelt 1, misspelt 2, misspelt 3/s);

    const other = await newTab(t, await cluster.vhost("far"));
    await other.open("/");
    await other.waitFor("#problems", /typos/);
  } finally {
    clearInterval(timer);
  }
});

test("full MQTT session is in the headline until it is deleted", async (t) => {
  const { cli, channel, tab } = await start(t, "devices");
  await cli.as("admin").run("policy set short ^mqtt-subscription- max-length=1");
  const device = await cluster.connectMqtt("devices", "old-phone");
  await device.subscribeAsync("news", { qos: 1 });
  await device.endAsync();
  for (const text of numbered("news", 3)) channel.publish("amq.topic", "news", Buffer.from(text));

  await tab.open("/", { heading: /The MQTT session old-phone drops messages/ });
  await tab.audit();

  await cli.run("mqtt delete-session old-phone");
  await eventually(async () => assert.doesNotMatch(await tab.text("main"), /old-phone/));
});

test("skipped duplicate is no incident", async (t) => {
  const { cli, channel, tab } = await start(t, "duplicates", { "x-deduplication-window": 600_000 });
  for (let count = 0; count < 2; count++) channel.sendToQueue("jobs", Buffer.from("mail"), { headers: { "x-deduplication-header": "1" } });
  await channel.waitForConfirms();
  await cli.consume("jobs", 1);

  await tab.open("/queue?name=jobs", { heading: /^jobs is empty/ });
  assert.match(await tab.text("#about"), /Skipped\s*1: duplicate ID/);
});

test("stuck consumer gives its messages back when its connection is closed", async (t) => {
  const { cli, shop, send, tab } = await start(t, "stuck");
  await shop.consume("jobs", () => {});
  await Promise.all(numbered("job", 60).map((text) => send(text)));

  // A queue counts as behind after a minute.
  await tab.open("/queue?name=jobs");
  await tab.page.locator("#remedies").getByText("Close connection").waitFor({ timeout: 120_000 });
  await tab.press("Close connection");
  assert.match(await tab.text("form.confirm"), /Ready again\s*50 messages/);
  await tab.confirm(await tab.text("label strong"), "Close the connection");

  await eventually(async () => assert.equal((await cli.counters("jobs")).ready, 60));
});

test("full queue that refuses MQTT or gRPC publishers is on the overview", async (t) => {
  const { cli, channel, tab } = await start(t, "refusals");
  const device = await cluster.connectMqtt("refusals", "sensor", { protocolVersion: 5 });
  t.after(() => device.end(true));
  const publishers = {
    mqtt: () => device.publishAsync("mqtt", "reading", { qos: 1 }),
    grpc: () => cli.run("publish amq.topic reading --routing-key grpc --timeout 1s"),
  };

  for (const [queue, publish] of Object.entries(publishers)) {
    await channel.assertQueue(queue, { arguments: { "x-max-length": 1, "x-overflow": "reject-publish" } });
    await channel.bindQueue(queue, "amq.topic", queue);
    await eventually(publish);
    await assert.rejects(publish());

    await tab.open("/", { heading: new RegExp(`${queue} refuses`) });
    await tab.audit();
    await channel.deleteQueue(queue);
  }
});
