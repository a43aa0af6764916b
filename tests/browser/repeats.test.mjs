// An action affects only what its confirmation has shown, and happens once: after a double click, a reload, a retry through another
// node, and the loss of a node.

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { VARIANTS } from "./support/browser.mjs";
import { CONFIRMATIONS } from "./support/confirmations.mjs";
import { eventually } from "./support/eventually.mjs";
import { forward, startProxy } from "./support/proxy.mjs";
import { Shop } from "./support/shop.mjs";
import { numbered, startQuietSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startQuietSuite();
const shop = await cluster.vhost("shop");
// Like any AMQP connection, the first declaration creates the standard exchanges.
await shop.run("exchange create events --type fanout");

afterEach(async () => {
  cluster.nodes.forEach((node) => node.start());
  await Promise.all(cluster.nodes.map((node) => node.ready()));
});

for (const [action, { prepare, name, query = "", fields = {}, next, disturb, count, counts, asksAgain }] of Object.entries(CONFIRMATIONS)) {
  test(`${action}: further traffic and a second submission add nothing to it`, async (t) => {
    const expectCount = (expected) => eventually(async () => assert.equal(await count(shop, action), expected));
    const tab = await newTab(t, shop, { variant: VARIANTS.noscript });
    await prepare(shop, action);
    await tab.open(`/actions/${action}?name=${(await name?.(shop)) ?? action}&${query}`);
    await tab.fill(fields);
    if (next) await tab.press(next, { within: "form.confirm" });
    let form = await tab.form();
    const submit = async (status) => tab.press(await tab.text("form.confirm button"), { within: "form.confirm", status });

    await disturb(shop, action);
    await expectCount(counts[0]);
    if (asksAgain) {
      await submit(409);
      await tab.notice(/Nothing was changed/);
      assert.equal(await count(shop, action), counts[0]);
      form = await tab.form();
    }
    await submit(200);
    await expectCount(counts[1]);

    await prepare(shop, action);
    const prepared = await count(shop, action);
    for (const node of cluster.nodes.slice(0, 2)) assert.equal((await tab.post(form, node)).status(), 303);
    assert.equal(await count(shop, action), prepared);
  });
}

/** A proxy that never passes on the answer to the first form of an action. It answers `/first-is-done` once it has that answer. */
function startSlowProxy() {
  const first = Promise.withResolvers();
  let forms = 0;

  return startProxy(cluster, (request, response) => {
    if (request.url === "/first-is-done") return first.promise.then(() => response.end());
    const isFirst = request.method === "POST" && request.url.startsWith("/actions/") && forms++ === 0;
    forward(cluster.nodes[0], request, response, isFirst ? first.resolve : undefined);
  });
}

const CLICKS = {
  move: { fields: { "To queue": "clicked", Messages: "2" }, notice: /2 messages were moved/, left: 3 },
  "publish-to-queue": { fields: { Payload: "once" }, notice: /The message is published/, left: 6 },
};

for (const [action, { fields, notice, left }] of Object.entries(CLICKS)) {
  test(`${action}: double click is one action, and the page reports it`, async (t) => {
    const queue = `double-${action}`;
    for (const name of [queue, "clicked"]) await shop.run(`queue create ${name}`);
    await shop.publish(`${queue} --queue`, ...numbered("message", 5));
    const tab = await newTab(t, shop, { node: await startSlowProxy() });
    await tab.open(`/actions/${action}?name=${queue}`);
    await tab.fill(fields);

    const clickTwice = (button) => {
      button.click();
      fetch("/first-is-done").then(() => button.click());
    };
    await Promise.all([tab.page.waitForEvent("load"), tab.page.locator("form.confirm button").evaluate(clickTwice)]);

    await tab.notice(notice);
    assert.equal((await shop.peek(queue)).length, left);
  });
}

/** Fills a new queue, opens the dialog of an action on the node `which` of its virtual host, and then publishes 10 later messages. */
async function openWithBacklog(t, action, which, count) {
  const queue = `${action}-on-${which}`;
  const leader = await eventually(async () => cluster.nodes[(await cluster.groupOf("shop")).leader - 1] ?? assert.fail("no leader"));
  const survivor = cluster.nodes.find((node) => node !== leader);
  await shop.run(`queue create ${queue} --type quorum`);
  await shop.publish(`${queue} --queue`, ...numbered("shown", count));

  const tab = await newTab(t, shop, { variant: VARIANTS.noscript, node: which === "leader" ? leader : survivor });
  await tab.open(`/actions/${action}?name=${queue}`, { heading: new RegExp(`${count.toLocaleString("en")} messages`) });
  await shop.publish(`${queue} --queue`, ...numbered("later", 10));
  return { queue, leader, survivor, tab };
}

for (const which of ["leader", "follower"]) {
  test(`move that was submitted to the ${which} survives the loss of the leader, and a retry moves nothing twice`, async (t) => {
    const count = 8_000;
    const { queue, leader, survivor, tab } = await openWithBacklog(t, "move", which, count);
    const target = `${queue}-target`;
    await shop.run(`queue create ${target} --type quorum`);
    await tab.fill({ "To queue": target });
    const form = await tab.form();

    const watcher = await Shop.empty(t, shop).channel("watcher");
    const first = tab.post(form).catch(() => {});
    await eventually(async () => assert.ok((await watcher.checkQueue(target)).messageCount > 0));
    await leader.kill();
    await first;
    await eventually(async () => assert.equal((await tab.post(form, survivor)).status(), 303));

    await eventually(async () => assert.deepEqual(await shop.peek(queue), numbered("later", 10)));
    assert.equal((await shop.counters(target)).ready, count);
    assert.deepEqual(await shop.consume(target, count), numbered("shown", count));
  });

  test(`purge that was submitted to the ${which} deletes no later message when the leader is lost`, async (t) => {
    const { queue, leader, survivor, tab } = await openWithBacklog(t, "purge", which, 500);
    const form = await tab.form();

    // A stopped leader accepts the request, and never answers it.
    leader.process.kill("SIGSTOP");
    const first = tab.post(form).catch(() => {});
    await eventually(async () => assert.match(await (await tab.page.request.get(`${survivor.url}/nodes`)).text(), /does not answer/));
    await leader.kill();
    await first;
    await eventually(async () => assert.equal((await tab.post(form, survivor)).status(), 303));

    // If the outcome of the first request is unknown, the retry says so instead of running.
    const left = await eventually(() => shop.peek(queue));
    assert.deepEqual(left, [...numbered("shown", left.length > 10 ? 500 : 0), ...numbered("later", 10)]);
  });
}
