// Every page and every dialog: its accessibility and width, and what it offers to a user who may only consume.

import assert from "node:assert/strict";
import { test } from "node:test";
import { VARIANTS, formToken } from "./support/browser.mjs";
import { eventually } from "./support/eventually.mjs";
import { createTopic, startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();

// The shop has something to show in each list: a dead letter, a scheduled message, and a consumer that holds a message.
const shop = await cluster.namespace("shop");
const LONG_NAME = "a-subscription-with-a-generated-name-" + "0123456789abcdef".repeat(3);
await createTopic(shop, "orders", "billing", "mailer", "paused", LONG_NAME);
await shop.publish("orders --subject web.paid --key customer-7 --header region=eu", '{"order":1}', '{"order":2}');
await shop.publish("orders --delay 1h", "later");
await shop.consume("mailer --reject", 1);
await shop.run("subscription pause paused");
await cluster.cli.run("role put reader consume@shop");
await cluster.cli.run("quota set --of-namespace shop --messages-per-second 1000");
await cluster.addUser("reader", "reader");
shop.startStuckConsumer("billing --credit 1");
const connection = await eventually(async () => (await shop.run("connection list --subscription billing"))[0].connection);
const group = (await cluster.groupOf("shop")).id;

/** Each page, with its heading for an administrator. */
const PAGES = {
  "/": /safe/,
  "/subscriptions": /./,
  "/subscription?name=billing": /^billing /,
  "/dead-letters": /^1 message failed, and waits in mailer/,
  "/topics": /./,
  "/topic?name=orders": /4 subscriptions/,
  "/message?name=orders&offset=0": /mailer/,
  "/nodes": /^Yes/,
  "/connections": /connections are open/,
  "/access": /./,
};

/** Each action, with the query of its dialog, and the fields that complete its form. */
const ACTIONS = {
  pause: ["name=billing"],
  resume: ["name=paused"],
  mark: ["name=billing", "mark=here"],
  seek: ["name=billing&to=latest", "confirm=billing"],
  purge: ["name=billing", "confirm=billing&before=0:3&counted=3"],
  "delete-subscription": ["name=billing", "confirm=billing"],
  "configure-subscription": ["name=billing", "max-attempts=3"],
  retry: ["name=mailer&range=0:0-0"],
  discard: ["name=mailer&range=0:0-0", "confirm=mailer"],
  "create-subscription": ["", "name=added&topic=orders"],
  "create-topic": ["", "name=added"],
  "configure-topic": ["name=orders", "ttl=1d"],
  bind: ["name=orders", "target=billing&filter=added"],
  unbind: ["name=orders&target=billing", "confirm=orders"],
  "delete-topic": ["name=orders", "confirm=orders"],
  publish: ["name=orders", "payload=added"],
  cancel: ["name=orders&offset=2", "confirm=orders"],
  drain: ["name=3", "confirm=3"],
  undrain: ["name=3"],
  "move-leader": [`name=${group}`],
  rebalance: [""],
  "close-connection": [`name=${connection}`, `confirm=${connection}`],
};
const DIALOGS = Object.entries(ACTIONS).map(([action, [query]]) => `/actions/${action}?${query}`);

/** The paths that the links and forms of a page lead to. */
function targets(tab) {
  const paths = (elements) => elements.map((element) => new URL(element.getAttribute("href") ?? element.getAttribute("action"), location).pathname);
  return tab.page.locator("a[href], form[action]").evaluateAll(paths);
}

/** Everything that one of the actions would change. */
async function state() {
  const [subscriptions, topics, orders, billing, status] = await Promise.all([
    shop.run("subscription list"),
    shop.run("topic list"),
    shop.topic("orders"),
    shop.subscription("billing"),
    cluster.status(),
  ]);
  return { subscriptions, topics, orders, billing, draining: status.nodes.map((node) => node.draining) };
}

for (const [name, variant] of Object.entries(VARIANTS)) {
  test(`${name}: every page and dialog is accessible and fits the window`, async (t) => {
    const tab = await newTab(t, shop, { variant });
    const unvisited = new Set();
    const pages = [...Object.keys(PAGES), ...DIALOGS, "/actions/seek?name=billing", `/subscription?name=${LONG_NAME}`];
    for (const page of pages) {
      await tab.open(page, { heading: PAGES[page] });
      await tab.audit();
      (await targets(tab)).forEach((path) => unvisited.add(path));
    }
    await tab.open("/no-such-page", { status: 404 });
    await tab.audit();
    [...pages, "/payload", "/sign-out"].forEach((page) => unvisited.delete(page.split("?")[0]));
    assert.deepEqual([...unvisited], [], "add these pages to this test");
  });

  test(`${name}: user who may only consume sees no actions, and the node refuses them`, async (t) => {
    const tab = await newTab(t, shop, { variant, user: "reader" });
    for (const page of Object.keys(PAGES)) {
      await tab.open(page);
      assert.deepEqual((await targets(tab)).filter((path) => path.startsWith("/actions/")), [], page);
      assert.equal(await tab.page.locator("main :is(form[method=post], [formaction], [type=checkbox])").count(), 0, page);
    }
    await tab.open("/actions/purge?name=billing", { status: 403 });
    await tab.audit();

    const [before, token] = [await state(), formToken(await tab.page.content())];
    for (const [action, [query, fields]] of Object.entries(ACTIONS)) {
      const form = { token, ...Object.fromEntries(new URLSearchParams(fields)) };
      const response = await tab.page.request.post(tab.url(`/actions/${action}?${query}`), { form, maxRedirects: 0 });
      assert.equal(response.status(), 403, action);
      // A wrong token has the same status, but not this text.
      assert.match(await response.text(), /You do not have the permission/, action);
    }
    assert.deepEqual(await state(), before);
  });
}
