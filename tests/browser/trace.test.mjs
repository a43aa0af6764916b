// A user who has only an ID finds out where its message went, through a load balancer that alternates between the nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { forward, startProxy } from "./support/proxy.mjs";
import { Shop } from "./support/shop.mjs";
import { startSuite } from "./support/suite.mjs";

const { cluster, traffic, newTab } = await startSuite();
let turn = 0;
const proxy = await startProxy(cluster, (request, response) => forward(cluster.nodes[turn++ % cluster.nodes.length], request, response));

const reject = (requeue) => async (channel, queue) => channel.reject(await channel.get(queue), requeue);

/** Each case has its own queue, and one message. */
const MISSING = [
  { key: "misspelt", answer: /no binding matched the key .?misspelt/ },
  { settings: { "x-message-ttl": 0 }, answer: /dropped: expired/ },
  { settings: { "x-max-length": 0 }, answer: /dropped: over the length limit/ },
  { afterwards: reject(false), answer: /dropped: rejected in attempt 1 by .*forgotten-worker/ },
  { settings: { "x-queue-type": "quorum", "x-delivery-limit": 0, "x-dead-letter-messages-max": 0 }, afterwards: reject(true), answer: /delivery limit reached/ },
  { settings: { "x-dead-letter-exchange": "missing" }, afterwards: reject(false), answer: /no destination took it/ },
  { afterwards: (channel, queue) => channel.purgeQueue(queue), answer: /purged/ },
  { afterwards: (channel, queue) => channel.deleteQueue(queue), answer: /deleted with its queue/ },
  { afterwards: (channel, queue) => channel.consume(queue, () => {}), answer: /held unacked in attempt 1 by .*forgotten-worker/ },
  { afterwards: (channel, queue) => channel.consume(queue, () => {}, { noAck: true }), answer: /sent to forgotten-worker, which sends no acks/ },
];

test("one search explains each of ten missing messages, also in another virtual host", async (t) => {
  const shop = Shop.empty(t, await cluster.vhost("shop"));
  const channel = await shop.channel("forgotten-worker");
  const tab = await newTab(t, traffic, { node: proxy });

  for (const [number, { key, settings, afterwards, answer }] of MISSING.entries()) {
    const [queue, id] = [`queue-${number}`, `order-${number}`];
    await channel.assertQueue(queue, { arguments: settings });
    channel.publish("", key ?? queue, Buffer.from("a lamp"), number % 2 ? { messageId: id } : { correlationId: id });
    await channel.waitForConfirms();
    await afterwards?.(channel, queue);

    await eventually(async () => {
      await tab.open("/nodes");
      await tab.fill({ "Find a name or message ID": id });
      await Promise.all([tab.page.waitForNavigation(), tab.page.keyboard.press("Enter")]);
      assert.match(await tab.text(".history"), answer);
    });
  }
  await tab.audit();
});

test("message without an ID is found by its routing key, which explains its route", async (t) => {
  const shop = Shop.empty(t, await cluster.vhost("sales"));
  const channel = await shop.channel("checkout");
  await channel.assertQueue("audit");
  await channel.bindQueue("audit", "amq.topic", "#");
  channel.publish("amq.topic", "order.payed", Buffer.from("a lamp"));
  await channel.waitForConfirms();

  const tab = await newTab(t, shop.cli, { node: proxy });
  await tab.open("/search?find=order-17", { heading: /^No message was found/ });
  assert.equal(await tab.text("nav [aria-current]"), "Topics");
  await tab.fill({ Exchange: "amq.topic", "Routing key": "order.payed" });
  await tab.press("Find");

  assert.match(await tab.text("#verdict"), /In audit, it is waiting.*published by checkout with the key "order.payed"/s);
  await shop.cli.paste(await tab.text(".cmd"));
  await tab.audit();
});

test("headline names a rejection or an expiry before the ack of the dead letter", async (t) => {
  const shop = Shop.empty(t, await cluster.vhost("deaths"));
  const channel = await shop.channel("worker");
  const tab = await newTab(t, shop.cli);
  await channel.assertQueue("dlq");

  for (const [cause, expiration] of [["rejected"], ["expired", "1"]]) {
    await channel.assertQueue(cause, { deadLetterExchange: "", deadLetterRoutingKey: "dlq" });
    channel.sendToQueue(cause, Buffer.from("a lamp"), { messageId: `order-${cause}`, expiration });
    await channel.waitForConfirms();
    if (!expiration) await reject(false)(channel, cause);
    await shop.cli.consume("dlq", 1);

    await tab.open(`/trace?find=order-${cause}`, { heading: new RegExp(`In ${cause}, it was dead-lettered: ${cause}.*dlq acknowledged it`) });
    assert.doesNotMatch(await tab.text("#verdict"), /No other queue/);
  }
});

test("headline names the fate of each message that has the ID", async (t) => {
  const shop = Shop.empty(t, await cluster.vhost("repeats"));
  const channel = await shop.channel("checkout");
  await channel.assertQueue("billing");
  for (const key of ["biling", "billing"]) channel.sendToQueue(key, Buffer.from("a lamp"), { messageId: "order-twice" });
  await channel.waitForConfirms();
  await shop.cli.consume("billing", 1);

  const tab = await newTab(t, shop.cli);
  await tab.open("/trace?find=order-twice", { heading: /Message 1: .*no binding matched.*Message 2: billing acknowledged it/ });
  await tab.audit();
});

const ENDINGS = {
  "signing out": (tab) => tab.press("Sign out"),
  "a new password": (_, user) => cluster.cli.run(`user password ${user} --new-password-file`, cluster.write("new", "another long password")),
  "deleting the user": (_, user) => cluster.cli.run(`user delete ${user}`),
};

for (const [number, [ending, end]] of Object.entries(ENDINGS).entries()) {
  test(`every node accepts a sign-in, until ${ending}`, async (t) => {
    const user = `user-${number}`;
    await cluster.addUser(user, "admin");
    const tab = await newTab(t, traffic, { node: proxy, user });
    await tab.open("/", { heading: /healthy/ });
    await tab.nextUpdate();

    const cookie = (await tab.page.context().cookies()).map(({ name, value }) => `${name}=${value}`).join("; ");
    const statuses = () => Promise.all(cluster.nodes.map(async ({ url }) => (await fetch(url, { headers: { cookie }, redirect: "manual" })).status));
    assert.deepEqual(await statuses(), [200, 200, 200]);

    await end(tab, user);
    await eventually(async () => assert.deepEqual(await statuses(), [303, 303, 303]));
  });
}
