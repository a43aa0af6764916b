// The everyday tasks, in each variant: light, dark, 360 px wide, and without JavaScript.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Tab, VARIANTS } from "./support/browser.mjs";
import { eventually } from "./support/eventually.mjs";
import { createTopic, numbered, startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();
const shop = await cluster.vhost("shop");

for (const [name, variant] of Object.entries(VARIANTS)) {
  test(`${name}: wrong password is refused, and the right one leads to the page that was asked for`, async (t) => {
    const tab = await newTab(t, shop, { variant, user: null });
    await tab.open("/nodes", { heading: /^Sign in$/ });
    await tab.fill({ User: "admin", Password: "wrong" });
    await tab.press("Sign in", { status: 403 });
    await tab.notice(/password or token is wrong/);
    await tab.audit();
    assert.deepEqual(await tab.page.context().cookies(), []);

    await tab.fill({ Password: cluster.password });
    await tab.press("Sign in");
    assert.equal(tab.page.url(), tab.url("/nodes"));
    assert.match(await tab.text("footer"), /Signed in as admin/);
  });

  test(`${name}: published message arrives, and appears in another tab`, async (t) => {
    const [topic, packing] = [`orders-${name}`, `packing-${name}`];
    await createTopic(shop, topic, packing);
    const tab = await newTab(t, shop, { variant });
    const other = await Tab.create(tab.page.context(), { node: tab.node, vhost: tab.vhost, variant });
    await other.open(`/topic?name=${topic}`);
    assert.match(await other.text("#messages"), /No message was found/);
    let reloads = 0;
    other.page.on("load", () => reloads++);

    await tab.open(`/topic?name=${topic}`);
    await tab.press("Publish a test message");
    await tab.fill({ Payload: "a book\nand a pen", "Routing key": "7.paid", Key: "customer-7", Headers: "region=eu" });
    await tab.press("Publish");
    await tab.notice(/stored at offset 0, and 1 queue received it/);
    await tab.audit();
    await other.waitFor("#messages tbody", /7\.paid.*a book/s);
    if (variant.javaScriptEnabled) assert.equal(reloads, 0);
    assert.deepEqual(other.errors, []);

    const [{ payload, routing_key, key, headers }] = await shop.run(`consume ${packing} --count 1`);
    assert.deepEqual([payload, routing_key, key, headers], ["a book\nand a pen", "7.paid", "customer-7", [{ name: "region", value: "eu" }]]);
    await tab.waitFor("h1", new RegExp(`${packing} acknowledged it`));
  });

  test(`${name}: retried dead letter is consumed once, and only by the queue where it failed`, async (t) => {
    const [topic, mailer, archive] = [`emails-${name}`, `mailer-${name}`, `archive-${name}`];
    await createTopic(shop, topic, `${mailer} --delivery-limit 1 --backoff none`, archive);
    await shop.publish(topic, "welcome");
    await shop.consume(archive, 1);
    await shop.consume(`${mailer} --nack --failure mailbox-full`, 2);

    const tab = await newTab(t, shop, { variant });
    await tab.open(`/message?name=${topic}&offset=0`);
    assert.match(await tab.text("#history"), /mailbox-full/);
    await tab.open(`/dead-letters?name=${mailer}`, { heading: /^1 message failed/ });
    assert.match(await tab.text("main tbody"), /mailbox-full/);
    await tab.press(`Retry 1 message in ${mailer}`);
    await tab.press("Retry");
    await tab.notice(new RegExp(`1 message is back in ${mailer}`));
    // A second press, for example in another tab, must not deliver it again.
    await tab.open(`/actions/retry?name=${mailer}&range=0-0`);
    await tab.press("Retry");
    await tab.notice(/No message was retried/);

    // Each queue delivers in order, so a duplicate would arrive before this message.
    await shop.publish(topic, "end");
    assert.deepEqual(await shop.consume(mailer, 2), ["welcome", "end"]);
    assert.deepEqual(await shop.consume(archive, 1), ["end"]);
    assert.deepEqual(await Promise.all([mailer, `${mailer} --state dead`, archive].map((words) => shop.peek(words))), [[], [], []]);
  });

  test(`${name}: purge needs the name, and stops at the newest message that was shown`, async (t) => {
    const [topic, billing] = [`invoices-${name}`, `billing-${name}`];
    const [shown, later] = [numbered("shown", 3), numbered("later", 2)];
    await createTopic(shop, topic, billing);
    await shop.publish(topic, ...shown);
    const tab = await newTab(t, shop, { variant });
    await tab.open(`/queue?name=${billing}`);
    await tab.waitFor("#messages h2", /^3 unsettled messages/);
    await tab.press("Purge");
    await tab.confirm("billing", "Delete 3 messages", { status: 422 });
    await tab.notice(/Nothing was changed/);
    await tab.audit();
    assert.deepEqual(await shop.peek(billing), shown);

    await shop.publish(topic, ...later);
    await tab.confirm(billing, "Delete 3 messages");
    await tab.notice(/3 messages were deleted/);
    await tab.audit();
    assert.deepEqual(await shop.peek(billing), later);
  });
}
