// Limits, policies and moves on queues that change while the confirmation is open.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { Shop } from "./support/shop.mjs";
import { numbered, startQuietSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startQuietSuite({ size: 1 });
const shop = await cluster.vhost("shop");

const publish = (queue, prefix, count) => shop.publish(`${queue} --queue`, ...numbered(prefix, count));
const expectReady = (queue, count) => eventually(async () => assert.equal((await shop.counters(queue)).ready, count));

async function createQueue(queue, count, ...options) {
  await shop.run(`queue create ${queue} --type classic`, ...options);
  await publish(queue, "shown", count);
}

test("length limit asks again when more would be deleted, and can include later messages", async (t) => {
  await createQueue("growing", 1_000);
  const tab = await newTab(t, shop);
  await tab.open("/actions/configure-queue?name=growing");
  await tab.fill({ "max-length": "900" });
  await tab.press("Change settings");
  assert.equal(await tab.page.getByLabel("Include later messages").count(), 0);

  await publish("growing", "later", 500);
  await tab.confirm("growing", "Save, and delete 100 messages", { status: 409 });
  await tab.audit();
  await expectReady("growing", 1_500);

  await publish("growing", "still later", 50);
  await tab.page.getByLabel("Include later messages").check();
  await tab.confirm("growing", "Save, and delete 600 messages");
  await tab.notice(/They remove 650 messages/);
  await expectReady("growing", 900);
});

test("confirmation does not cover another queue with the same name", async (t) => {
  await createQueue("reborn", 5);
  const tab = await newTab(t, shop);
  await tab.open("/actions/purge?name=reborn");
  await shop.run("queue delete reborn --yes");
  await createQueue("reborn", 3);

  await tab.confirm("reborn", "Delete 5 messages", { status: 409 });
  await expectReady("reborn", 3);
});

test("policy names its queues, and asks again when it would remove more", async (t) => {
  await createQueue("capped", 20);
  const tab = await newTab(t, shop);
  await tab.open("/actions/set-policy");
  await tab.fill({ Name: "cap", Pattern: "^capped$", Definition: "max-length=18\nmessage-ttl=3,600,000" });
  await tab.press("Save");
  assert.match(await tab.text("main"), /removes 2 waiting messages.*capped\s*2 messages: lost/s);
  assert.doesNotMatch(await tab.page.content(), /\\u\{d\}/);

  await publish("capped", "later", 500);
  await tab.confirm("cap", "Save and remove the messages", { status: 409 });
  assert.match(await tab.text("h1"), /removes 502 waiting messages/);
  await tab.audit();
  await expectReady("capped", 520);
});

test("confirmation says whether messages are moved or lost, and names a missing dead-letter exchange", async (t) => {
  await createQueue("overflowing", 5);
  await shop.run("exchange create failed --type fanout");
  await shop.run("queue create overflow failed");
  const tab = await newTab(t, shop);
  const save = async (definition) => {
    await tab.open("/actions/set-policy");
    await tab.fill({ Name: "spill", Pattern: "^overflowing$", Definition: definition });
    await tab.press("Save");
    return tab.text("main");
  };

  assert.match(await save("max-length=9\ndead-letter-exchange=faild"), /Continue, although the dead-letter exchange faild does not exist/);
  assert.match(await save("max-length=3\ndead-letter-exchange=faild"), /2 messages: lost, because the dead-letter exchange faild does not exist/);
  await tab.audit();
  assert.match(await save("max-length=3\ndead-letter-exchange=failed"), /overflowing\s*2 messages: moved to the dead-letter exchange failed/);
  await tab.confirm("spill", "Save and remove the messages");
  await expectReady("overflow", 2);

  await tab.open("/actions/configure-queue?name=overflowing");
  await tab.fill({ "max-length": "2" });
  await tab.press("Change settings");
  await tab.confirm("overflowing", "Save, and move 1 message");
  await expectReady("overflow", 3);
});

test("move takes what remains of the messages that it has counted", async (t) => {
  await createQueue("busy", 50);
  await shop.run("queue create calm");
  const tab = await newTab(t, shop);
  await tab.open("/actions/move?name=busy", { heading: /^Move 50 messages/ });
  await tab.fill({ "To queue": "calm" });

  await shop.consume("busy", 30);
  await publish("busy", "later", 40);
  await tab.press("Move");
  await tab.notice(/20 messages were moved/);
  assert.deepEqual(await shop.peek("calm"), numbered("shown", 50).slice(30));
  assert.deepEqual(await shop.peek("busy"), numbered("later", 40));
});

test("move leaves later messages with a higher priority", async (t) => {
  await createQueue("ranked", 5, "--argument=x-max-priority=9");
  await shop.run("queue create plain");
  const tab = await newTab(t, shop);
  await tab.open("/actions/move?name=ranked", { heading: /^Move 5 messages/ });
  await tab.fill({ "To queue": "plain" });

  await shop.publish("ranked --queue --priority 9", ...numbered("urgent", 4));
  await tab.press("Move");
  assert.deepEqual(await shop.peek("plain"), numbered("shown", 5));
  assert.deepEqual(await shop.peek("ranked"), numbered("urgent", 4));
});

test("purge asks again after a worker has returned messages, also if another one holds as many", async (t) => {
  await createQueue("handed-over", 20);
  const workers = Shop.empty(t, shop);
  const hold = async () => {
    const channel = await workers.channel("worker");
    for (let count = 0; count < 20; count++) await channel.get("handed-over");
    return channel;
  };
  const first = await hold();
  const tab = await newTab(t, shop);
  await tab.open("/actions/purge?name=handed-over", { heading: /^Delete 0 messages/ });

  await publish("handed-over", "later", 20);
  await hold();
  await first.close();
  await expectReady("handed-over", 20);
  await tab.confirm("handed-over", "Delete 0 messages", { status: 409 });
  await expectReady("handed-over", 20);
  await tab.audit();
});

test("move asks again after a delayed message has become ready", async (t) => {
  await shop.run("queue create sleepy");
  await shop.run("queue create awake");
  const tab = await newTab(t, shop);
  // A slow machine can miss the delay.
  await eventually(async () => {
    await shop.run("queue purge sleepy --yes");
    await shop.publish("sleepy --queue --delay 3s", "delayed");
    await publish("sleepy", "shown", 2);
    await tab.open("/actions/move?name=sleepy");
    assert.match(await tab.text("h1"), /^Move 2 messages/);
  });
  await tab.fill({ "To queue": "awake" });

  await expectReady("sleepy", 3);
  await tab.press("Move", { status: 409 });
  await expectReady("awake", 0);
});

test("policy asks again before it removes from another queue, or loses what it was to move", async (t) => {
  await shop.run("exchange create spilt --type fanout");
  await shop.run("queue create spilt spilt");
  for (const queue of ["pair.a", "pair.b"]) await shop.run(`queue create ${queue} --type classic --dead-letter-exchange spilt`);
  await publish("pair.a", "shown", 25);
  const tab = await newTab(t, shop);
  await tab.open("/actions/set-policy");
  await tab.fill({ Name: "pair", Pattern: "^pair", Definition: "max-length=5" });
  await tab.press("Save");

  await shop.consume("pair.a", 25);
  await publish("pair.b", "later", 20);
  await tab.confirm("pair", "Save and remove the messages", { status: 409 });

  await tab.page.getByLabel("Include later messages").check();
  await shop.run("queue delete spilt --yes");
  await tab.confirm("pair", "Save and remove the messages", { status: 409 });
  assert.match(await tab.text("#verdict"), /They are lost/);
  await expectReady("pair.b", 20);
});

test("dead letters that would return to their own queue count as lost", async (t) => {
  await createQueue("circling", 20, "--argument=x-dead-letter-exchange=");
  const tab = await newTab(t, shop);
  await tab.open("/actions/configure-queue?name=circling");
  await tab.fill({ "max-length": "5" });
  await tab.press("Change settings");

  assert.match(await tab.text("h1"), /^Delete 15 messages/);
});
