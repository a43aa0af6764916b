// Every page and every dialog: its accessibility and width, and what it offers to a user who may only consume.

import assert from "node:assert/strict";
import { test } from "node:test";
import { VARIANTS, formToken } from "./support/browser.mjs";
import { CONFIRMATIONS } from "./support/confirmations.mjs";
import { eventually } from "./support/eventually.mjs";
import { createTopic, startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();

// The shop has something to show in each list: a dead letter, a scheduled message, and a consumer that holds a message.
const shop = await cluster.vhost("shop");
const LONG_NAME = "a-queue-with-a-generated-name-" + "0123456789abcdef".repeat(3);
await createTopic(shop, "orders", "billing", "mailer", "paused", LONG_NAME);
await shop.publish("orders --routing-key web.paid --key customer-7 --header region=eu", '{"order":1}', '{"order":2}');
await shop.publish("orders --delay 1h", "later");
await shop.consume("mailer --reject --yes", 1);
await shop.run("queue pause paused");
await cluster.cli.run("role put reader consume@shop");
await cluster.cli.run("quota set --of-vhost shop --messages-per-second 1000");
await cluster.addUser("reader", "reader");
await cluster.addUser("clerk", "reader");
await shop.run("permission set clerk ^clerk .* .*");
// Like any AMQP connection, the first declaration creates the standard exchanges.
await shop.run("exchange create events --type fanout");
const sensor = await cluster.connectMqtt("shop", "sensor");
await sensor.subscribeAsync("commands/#");
await sensor.publishAsync("state", "on", { qos: 1, retain: true });
await sensor.endAsync();
await shop.run("policy set limit ^unused max-length=1000");
await shop.as("admin").run("link create relay --src-queue paused --dest-queue mailer --paused");
shop.startStuckConsumer("billing --credit 1");
const connection = await eventually(async () => (await shop.run("connection list --queue billing"))[0].id);
const group = (await cluster.groupOf("shop")).id;

/** Each page, with its heading for an administrator. */
const PAGES = {
  "/": /healthy/,
  "/queues": /./,
  "/queue?name=billing": /^billing /,
  "/dead-letters": /^1 message failed, and waits in mailer/,
  "/topics": /./,
  "/topic?name=orders": /4 queues/,
  "/message?name=orders&offset=0": /mailer/,
  "/nodes": /^Yes/,
  "/connections": /connections are open/,
  "/mqtt-sessions": /1 session/,
  "/mqtt-session?name=sensor": /absent/,
  "/mqtt-retained": /1 retained message/,
  "/access": /./,
  "/policies": /has 1 policy/,
  "/links": /^1 of 1 link is paused/,
  "/link?name=relay": /is paused/,
  "/virtual-hosts": /attention/,
  "/search?find=order": /^1 name contains/,
  "/trace?find=unknown": /^No message was found/,
};

/** Each action, with the query of its dialog, and the fields that complete its form. */
const ACTIONS = {
  pause: ["name=billing"],
  resume: ["name=paused"],
  seek: ["name=billing&to=latest", "confirm=billing"],
  purge: ["name=billing", "confirm=billing&before=3&counted=3"],
  "delete-queue": ["name=billing", "confirm=billing"],
  "configure-queue": ["name=billing", "delivery-limit=2"],
  remedy: ["name=paused&setting=delivery-limit", "value=2"],
  retry: ["name=mailer&range=0-0"],
  discard: ["name=mailer&range=0-0", "confirm=mailer"],
  "create-queue": ["", "name=added&topic=orders"],
  "create-topic": ["", "name=added"],
  "configure-topic": ["name=orders", "retention-age=30d"],
  bind: ["name=orders", "target=billing&filter=added"],
  unbind: ["name=orders&target=billing", "confirm=orders"],
  "delete-topic": ["name=orders", "confirm=orders"],
  publish: ["name=orders", "payload=added"],
  "publish-to-queue": ["name=billing", "payload=added"],
  "publish-copy": ["name=orders&offset=0"],
  move: ["name=billing", "to=mailer&count=1"],
  cancel: ["name=orders&offset=2", "confirm=orders"],
  "add-virtual-host": ["", "name=added"],
  "edit-virtual-host": ["name=shop", "description=changed"],
  "delete-virtual-host": ["name=shop", "confirm=shop"],
  "set-policy": ["name=limit", "pattern=.&definition=max-length%3D9"],
  "delete-policy": ["name=limit"],
  "create-shovel": ["", "name=added&src-queue=billing&dest-queue=mailer"],
  "pause-link": ["name=relay"],
  "resume-link": ["name=relay"],
  "restart-link": ["name=relay"],
  "delete-link": ["name=relay"],
  "add-user": ["", "name=added&tags=administrator"],
  "edit-user": ["name=reader", "tags=administrator"],
  "delete-user": ["name=clerk", "confirm=clerk"],
  "set-permissions": ["name=reader", "host=shop&configure=.*"],
  "remove-permissions": ["name=clerk&host=shop"],
  "set-topic-permission": ["name=reader", "host=shop&exchange=orders&write=&read="],
  "remove-topic-permission": ["name=clerk&host=shop&exchange=amq.topic"],
  "delete-mqtt-session": ["name=sensor", "confirm=sensor"],
  "delete-retained": ["name=state", "confirm=state"],
  drain: ["name=3", "confirm=3"],
  undrain: ["name=3"],
  "move-leader": [`name=${group}`],
  rebalance: [""],
  "close-connection": [`name=${connection}`, `confirm=${connection}`],
};
const DIALOGS = Object.entries(ACTIONS).map(([action, [query]]) => `/actions/${action}?${query}`);
const SAMPLE_DIALOG = /^\/actions\/(purge|configure-queue|set-policy|add-user)\?/;
const SECOND_STEPS = ["/actions/set-permissions?name=clerk&host=shop", "/actions/set-topic-permission?name=clerk&host=shop&exchange=orders"];

/** The paths that the links and forms of a page lead to. */
function targets(tab) {
  const paths = (elements) => elements.map((element) => new URL(element.getAttribute("href") ?? element.getAttribute("action"), location).pathname);
  return tab.page.locator("a[href], form[action]").evaluateAll(paths);
}

/** Everything that one of the actions would change. */
async function state() {
  const [queues, topics, orders, billing, status] = await Promise.all([
    shop.run("queue list"),
    shop.run("topic list"),
    shop.topic("orders"),
    shop.queue("billing"),
    cluster.status(),
  ]);
  const lists = await Promise.all(["user list", "policy list", "mqtt sessions", "mqtt retained"].map((words) => shop.run(words)));
  const links = (await shop.run("link list")).map((link) => `${link.key.name} ${link.state}`);
  const hosts = (await shop.run("vhost list")).map(({ name }) => name);
  const all = { lists, links, hosts, queues, topics, orders, billing, draining: status.nodes.map((node) => node.draining) };

  // A queue falls behind as time passes, without any action.
  return JSON.parse(JSON.stringify(all, (key, value) => (key === "state" ? undefined : value)));
}

for (const [name, variant] of Object.entries(VARIANTS)) {
  test(`${name}: every page and dialog is accessible and fits the window`, async (t) => {
    const tab = await newTab(t, shop, { variant });
    const unvisited = new Set();
    const pages = [...Object.keys(PAGES), ...DIALOGS, ...SECOND_STEPS, "/user?name=clerk", "/actions/seek?name=billing", `/queue?name=${LONG_NAME}`];
    for (const page of pages) {
      await tab.open(page, { heading: PAGES[page] });
      // All dialogs have one template, and the width is checked anyway. So the other variants audit only some.
      if (name === "light" || !page.startsWith("/actions/") || SAMPLE_DIALOG.test(page)) await tab.audit();
      (await targets(tab)).forEach((path) => unvisited.add(path));
    }
    await tab.open("/no-such-page", { status: 404 });
    await tab.audit();
    [...pages, "/payload", "/sign-out"].forEach((page) => unvisited.delete(page.split("?")[0]));
    assert.deepEqual([...unvisited], [], "add these pages to this test");
  });
}

test("user who may only consume sees no actions, and the node refuses them", async (t) => {
  const tab = await newTab(t, shop, { user: "reader" });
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

test("every dialog that asks for a confirmation has a case in support/confirmations.mjs", async (t) => {
  const tab = await newTab(t, shop);
  for (const [action, [query]] of Object.entries(ACTIONS)) {
    const response = await tab.page.request.get(tab.url(`/actions/${action}?${query}`));
    if ((await response.text()).includes("shown-object")) assert.ok(action in CONFIRMATIONS, action);
  }
});
