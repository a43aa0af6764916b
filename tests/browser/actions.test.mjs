// The remaining actions on dead letters, queues, topics and connections.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { createTopic, numbered, startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();
const [shop, web] = await Promise.all([cluster.vhost("shop"), cluster.vhost("web")]);

test("selected messages of a dead-letter topic are discarded, and the others return to their origin", async (t) => {
  await shop.run("topic create failed");
  await shop.run("queue create failures failed");
  await createTopic(shop, "payments", "receipts --dead-letter-exchange failed", "ledger");
  await shop.publish("payments", ...numbered("payment", 4));
  await shop.consume("ledger", 4);
  await shop.consume("receipts --reject --yes --failure <b>declined --credit 1", 4);

  const tab = await newTab(t, shop);
  await tab.open("/dead-letters?name=failures", { heading: /^4 messages failed/ });
  assert.match(await tab.text("main h2"), /receipts rejected 4 messages/);
  assert.match(await tab.text("main tbody"), /<b>declined/);
  await tab.audit();
  for (const offset of [0, 2]) await tab.page.getByLabel(`Select failed@${offset}`).check();
  await tab.press("Discard");
  assert.equal((await shop.peek("failures")).length, 4);
  await tab.confirm("failures", "Delete 2 dead letters");
  assert.deepEqual(await shop.peek("failures"), ["payment 2", "payment 4"]);

  await tab.press("Retry all 2 in failures");
  assert.match(await tab.text("h1"), /^Retry 2 dead letters/);
  await tab.press("Retry");
  await tab.notice(/2 messages are back where they failed/);
  const unsettled = await Promise.all(["receipts", "ledger", "failures"].map((name) => shop.peek(name)));
  assert.deepEqual(unsettled, [["payment 2", "payment 4"], [], []]);

  // The dead-letter topic no longer retains the message after the ack, and the history must still show the repair.
  await shop.consume("receipts", 2);
  await tab.open("/message?name=payments&offset=1");
  await tab.waitFor("h1", /^In receipts, it was dead-lettered: rejected\. ledger and receipts acknowledged it\.$/);
  assert.doesNotMatch(await tab.text("main"), /by an operator|1970/);
});

// The page lists at most 100 dead letters, and builds its button in another way if there are more.
for (const count of [3, 120]) {
  test(`"Retry all ${count}" leaves out a message that failed after the page was shown`, async (t) => {
    const [topic, mailer] = [`emails-${count}`, `mailer-${count}`];
    await createTopic(shop, topic, mailer);
    await shop.publish(topic, ...numbered("shown", count), "later");
    await shop.consume(`${mailer} --reject --yes`, count);
    const tab = await newTab(t, shop);
    await tab.open(`/dead-letters?name=${mailer}`, { heading: new RegExp(`^${count} messages failed`) });
    await tab.page.getByRole("button", { name: "Pause updates" }).click();
    await shop.consume(`${mailer} --reject --yes`, 1);

    await tab.press(`Retry all ${count} in ${mailer}`);
    await tab.press("Retry");
    await tab.notice(new RegExp(`${count} messages are back`));
    assert.deepEqual(await shop.peek(`${mailer} --state dead`), ["later"]);
    assert.deepEqual(await shop.peek(mailer), numbered("shown", count));
  });
}

test("message page, retry and purge work in a second virtual host", async (t) => {
  await createTopic(web, "clicks", "counter");
  await web.publish("clicks", ...numbered("shown", 6));
  await web.consume("counter --reject --yes", 6);

  const tab = await newTab(t, web);
  await tab.open("/dead-letters", { heading: /^6 messages failed/ });
  await tab.waitFor("#vhosts ul", /web/);
  await tab.press("clicks@0");
  assert.equal(await tab.text("#content pre"), "shown 1");

  await tab.open("/dead-letters");
  await tab.press("Retry all 6 in counter");
  await tab.press("Retry");
  await tab.notice(/6 messages are back in counter/);

  await tab.open("/queue?name=counter");
  await tab.audit();
  await tab.open("/actions/purge?name=counter", { heading: /^Delete 6 messages/ });
  await web.publish("clicks", ...numbered("later", 6));
  await tab.confirm("counter", "Delete 6 messages");
  assert.deepEqual(await web.peek("counter"), numbered("later", 6));
});

test("form binds to an exchange as its type says", async (t) => {
  const tab = await newTab(t, shop);
  await shop.run("queue create sorted");
  for (const [type, fields] of [["direct", { "Routing key": "#" }], ["headers", { Headers: "format=pdf" }], ["fanout", {}]]) {
    await shop.run(`exchange create by-${type} --type ${type}`);
    await tab.open(`/actions/bind?name=by-${type}`);
    await tab.fill({ "Its name": "sorted", ...fields });
    await tab.press("Bind");
  }

  for (const target of ["by-direct --routing-key paid", "by-headers --header format=txt"]) await assert.rejects(shop.run(`publish ${target} lost`), /UNROUTABLE/);
  for (const target of ["by-direct --routing-key #", "by-headers --header format=pdf", "by-fanout --routing-key any"]) await shop.run(`publish ${target} kept`);
  assert.deepEqual(await shop.peek("sorted"), ["kept", "kept", "kept"]);
});

test("message is published to a queue with properties, found by them, copied and moved", async (t) => {
  await Promise.all(["letters", "letters_error"].map((name) => shop.run(`queue create ${name}`)));
  const tab = await newTab(t, shop);
  await tab.open("/queue?name=letters_error");
  await tab.press("Publish a message");
  await tab.fill({ Payload: "first", Headers: "retries:=3", Properties: "colour=red" });
  await tab.press("Publish", { status: 422 });
  await tab.notice(/not an AMQP property/);
  await tab.fill({ Properties: "content_type=text/plain\ncorrelation_id=order-42" });
  await tab.press("Publish");
  await tab.notice(/published to letters_error/);
  await shop.publish("letters_error --queue", "second");

  // A search reads the node's own replica, and does not update itself.
  await eventually(async () => {
    await tab.open("/queue?name=letters_error&text=order-42");
    assert.match(await tab.text("#messages"), /Found 1 among 2 /);
  });
  await tab.press("amq.default@0");
  assert.match(await tab.text("#content"), /content_type\s*text\/plain/);
  await shop.paste(await tab.text("#copy pre"));
  await tab.press("Publish a copy");
  await tab.press("Publish");

  await tab.open("/actions/move?name=letters_error", { heading: /^Move 4 messages/ });
  await tab.fill({ "To queue": "leters" });
  await tab.press("Move", { status: 404 });
  await shop.publish("letters_error --queue", "later");
  await tab.fill({ "To queue": "letters" });
  await tab.press("Move");
  // After 5 s, the page says that the move continues.
  await tab.notice(/4 messages (were moved )?from letters_error to letters/);
  await eventually(async () => assert.deepEqual(await shop.peek("letters_error"), ["later"]));

  const properties = { content_type: "text/plain", correlation_id: "order-42", headers: { retries: 3 } };
  const moved = await shop.run("queue peek letters --linearizable");
  assert.deepEqual(moved.map((message) => message.payload), ["first", "second", "first", "first"]);
  assert.deepEqual(moved.map((message) => message.properties), [properties, undefined, properties, properties]);
});

test("publisher with the highest rate is listed first, and the filter hides the others", async (t) => {
  await createTopic(shop, "flood");
  shop.startPublisher("flood --routing-key eu", 100, String);
  const tab = await newTab(t, shop);
  await tab.open("/connections");
  await tab.press("Highest publish rate");
  await tab.waitFor("tbody tr:first-child", /flood:eu/);

  await tab.fill({ Contains: "flood" });
  await tab.press("Filter");
  assert.match(await tab.text("h1"), /^1 matching connection/);
  await tab.audit();
});

test("paused queue delivers nothing until it is resumed", async (t) => {
  await createTopic(shop, "parcels", "shipping");
  const tab = await newTab(t, shop);
  await tab.open("/queue?name=shipping");
  await tab.press("Pause");
  await tab.press("Pause");
  await tab.waitFor("h1", /admin paused it/);
  await tab.audit();
  shop.start("consume shipping --count 1");
  await tab.waitFor("#consumers h2", /1 consumer/);
  await shop.publish("parcels", "parcel");
  await tab.waitFor("#messages tbody", /parcel.*ready/s);
  assert.deepEqual(await shop.peek("shipping --state ready"), ["parcel"]);

  await tab.press("Resume", { within: "#remedies" });
  await tab.press("Resume", { within: "form.confirm" });
  await eventually(async () => assert.equal((await shop.counters("shipping")).acked, 1));
});

test("seek returns to an offset", async (t) => {
  await createTopic(shop, "prices", "catalogue");
  await shop.publish("prices", "before", "after");
  await shop.consume("catalogue", 2);
  const tab = await newTab(t, shop);
  await tab.open("/queue?name=catalogue");

  await tab.press("Seek");
  await tab.fill({ "Continue at": "offset:", "Time or offset": "1" });
  await tab.press("Continue");
  await tab.confirm("catalogue", "Move the queue");
  await eventually(async () => assert.deepEqual(await shop.peek("catalogue"), ["after"]));
});

test("form saves only the edited settings", async (t) => {
  await createTopic(shop, "returns", "refunds");
  const tab = await newTab(t, shop);
  await tab.open("/queue?name=refunds");
  await tab.press("Change settings");
  await tab.fill({ "delivery-limit": "many" });
  await tab.press("Change settings", { status: 422 });
  await tab.notice(/Delivery-limit/);
  await shop.run("queue configure refunds --consumer-timeout 2m");
  await tab.fill({ "delivery-limit": "7" });
  await tab.press("Change settings");
  const { settings } = await shop.queue("refunds");
  assert.deepEqual([settings["delivery-limit"], settings["consumer-timeout"]], [7, 120_000]);
});

test("setting that would delete messages asks first", async (t) => {
  await createTopic(shop, "logs");
  await shop.publish("logs", ...numbered("line", 3));
  const tab = await newTab(t, shop);
  await tab.open("/topic?name=logs");
  await tab.press("Change settings");
  await tab.fill({ "retention-age": "none" });
  await tab.press("Change settings");
  assert.equal(await tab.text("h1"), "Delete 3 messages from logs?");
  await tab.audit();
  assert.equal((await shop.run("read logs --linearizable")).length, 3);

  await tab.confirm("logs", "Save, and delete 3 messages");
  await tab.notice(/They remove 3 messages/);
  await eventually(async () => assert.deepEqual(await shop.run("read logs"), []));
});

test("topic and queue are created and bound, and the queue is deleted", async (t) => {
  const tab = await newTab(t, shop);
  await tab.open("/topics");
  await tab.press("Create a topic");
  await tab.fill({ Name: "orders", "retention-age": "2h" });
  await tab.press("Create");
  assert.equal((await shop.topic("orders")).settings["retention-age"], 7_200_000);
  await tab.open("/queues");
  await tab.press("Create a queue");
  await tab.fill({ Name: "packing", Topic: "orders", "Routing key": "*.paid", "single-active-consumer": "true" });
  await tab.press("Create");
  assert.equal((await shop.queue("packing")).settings["single-active-consumer"], true);
  await tab.open("/topic?name=orders");
  await tab.press("Bind");
  await tab.fill({ "Its name": "packing", "Routing key": "*.free" });
  await tab.press("Bind");
  for (const key of ["7.paid", "8.open", "9.free"]) await shop.publish(`orders --routing-key ${key}`, key);
  assert.deepEqual(await shop.peek("packing"), ["7.paid", "9.free"]);

  await tab.open("/queue?name=packing");
  await tab.press("Delete");
  await tab.confirm("packing", "Delete the queue");
  await assert.rejects(shop.peek("packing"), /QUEUE_NOT_FOUND/);
});

test("scheduled message is cancelled", async (t) => {
  await createTopic(shop, "reminders", "calls");
  await shop.publish("reminders --delay 1h", "kept", "cancelled");
  const tab = await newTab(t, shop);
  await tab.open("/topic?name=reminders");
  await tab.press("Cancel reminders@1");
  await tab.confirm("reminders", "Cancel 1 message");
  assert.deepEqual(await shop.peek("calls"), ["kept"]);
});

test("closed connection gives its message back, and the audit log names the user", async (t) => {
  await createTopic(shop, "invoices", "billing");
  await shop.publish("invoices", "held");
  shop.startStuckConsumer("billing");
  await eventually(async () => assert.deepEqual(await shop.peek("billing --state leased"), ["held"]));
  // Otherwise the consumer could connect again and take the message.
  await shop.run("queue pause billing");
  await cluster.addUser("ann", "admin");
  const tab = await newTab(t, shop, { user: "ann" });
  await tab.open("/connections");
  const [{ id: connection }] = await shop.run("connection list --queue billing");
  await tab.press(`Close connection ${connection}`);
  await tab.confirm(connection, "Close the connection");
  await tab.notice(/The connection is closed/);

  await eventually(async () => assert.deepEqual(await shop.peek("billing --state ready"), ["held"]));
  await eventually(() => assert.deepEqual(tab.node.audited("close_connection"), [{ user: "ann", on: connection }]));
});

test("chosen binding is removed, and the topic is deleted", async (t) => {
  await createTopic(shop, "tickets", "support");
  await createTopic(shop, "archive");
  await shop.run("queue bind support tickets # --header tier=gold");
  await shop.run("topic bind tickets archive");
  const tab = await newTab(t, shop);
  const choose = async (binding) => {
    await tab.open("/topic?name=tickets");
    await tab.press("Remove a binding");
    await tab.fill({ Binding: binding });
    await tab.press("Continue");
  };

  for (const binding of ["queue support: #", "topic archive: #"]) {
    await choose(binding);
    await tab.confirm("tickets", "Remove the binding");
  }
  await shop.publish("tickets", "plain");
  await shop.publish("tickets --header tier=gold", "gold");
  await eventually(async () => assert.deepEqual(await shop.peek("support"), ["gold"]));
  assert.deepEqual(await shop.run("read archive --linearizable"), []);

  await tab.open("/queue?name=support");
  await tab.press("Remove");
  await shop.paste(await tab.text(".cmd"));
  await tab.confirm("tickets", "Remove the binding", { status: 404 });

  await tab.open("/topic?name=tickets");
  await tab.press("Delete");
  await tab.confirm("tickets", "Delete the topic");
  await assert.rejects(shop.topic("tickets"), /TOPIC_NOT_FOUND/);
  assert.deepEqual(await shop.peek("support"), ["gold"]);
});

test("discard counts only the dead letters that still exist, and the history shows a retry", async (t) => {
  await createTopic(shop, "scans", "ocr");
  await shop.publish("scans", ...numbered("scan", 6));
  await shop.consume("ocr --reject --yes", 6);
  await shop.run("redrive ocr --number 1");
  const tab = await newTab(t, shop);

  await tab.open("/actions/discard?name=ocr&range=0-2");
  assert.equal(await tab.text("h1"), "Delete 2 dead letters from ocr?");

  await shop.consume("ocr", 1);
  await tab.open("/message?name=scans&offset=1");
  assert.match(await tab.text("#history"), /ocr: dead-lettered: rejected.*; redriven by a user; acked/);
});
