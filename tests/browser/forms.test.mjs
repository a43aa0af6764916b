// A form changes only what its user has edited, and asks before it replaces something or saves a likely mistake.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { startQuietSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startQuietSuite({ size: 1, options: ["--links-allow=127.0.0.1:*"] });
const shop = await cluster.vhost("shop");
const admin = shop.as("admin");

const findUser = async (name) => (await shop.run("user list")).find((user) => user.name === name);
const findLink = async (name) => (await shop.run("link list")).find((link) => link.key.name === name);

/** Opens a dialog, fills it in, and presses its button. */
async function submit(tab, page, fields, status = 200) {
  await tab.open(`/actions/${page}`);
  await tab.fill(fields);
  await tab.press(await tab.text("form.confirm button"), { within: "form.confirm", status });
}

test("permissions in another virtual host keep the patterns that were not edited", async (t) => {
  await cluster.vhost("narrow");
  await shop.run("user add clerk --no-password");
  await cluster.cli.run("permission set clerk -p narrow ^own ^own ^own");

  const tab = await newTab(t, shop);
  await submit(tab, "set-permissions?name=clerk", { "Virtual host": "narrow" });
  await tab.fill({ Read: "^shared" });
  await cluster.cli.run("permission set clerk -p narrow ^own ^less ^own");
  await tab.press("Save", { status: 409 });
  await tab.press("Save");

  const [{ configure, write, read }] = (await findUser("clerk")).permissions;
  assert.deepEqual([configure, write, read], ["^own", "^less", "^shared"]);
});

test("form restores nothing that somebody else has deleted, and hides no newer definition", async (t) => {
  const host = await cluster.vhost("contested");
  await host.run("user add bob --no-password");
  await host.run("permission set bob .* .* ^x");
  await host.run("policy set limit ^jobs max-length=100");
  const tab = await newTab(t, host);

  await tab.open("/actions/set-permissions?name=bob&host=contested");
  await tab.fill({ Read: "^y" });
  await host.run("permission delete bob");
  await tab.press("Save", { status: 409 });
  assert.deepEqual((await findUser("bob")).permissions, []);

  await tab.open("/actions/set-policy?name=limit");
  await tab.fill({ Definition: "max-length=200" });
  await host.run("policy set limit ^jobs max-length=100 message-ttl=5000");
  await tab.press("Save", { status: 409 });
  assert.match(await tab.text("form.confirm"), /Saved definition\s*max-length=100, message-ttl=5000/);
  assert.match((await host.run("policy list"))[0].definition, /message-ttl/);
  await tab.audit();
});

test("last administrator who can sign in stays one", async (t) => {
  await shop.run("user add spare --tag administrator --no-password");
  const tab = await newTab(t, shop);
  const before = await findUser("admin");

  await submit(tab, "edit-user?name=admin", { Tags: "", Roles: "" }, 422);
  await tab.notice(/last administrator/);
  await tab.open("/actions/delete-user?name=admin");
  await tab.confirm("admin", "Delete the user", { status: 422 });
  assert.deepEqual(await findUser("admin"), before);
});

test("misspelt tag is refused, and the pages say that a user without a tag cannot sign in", async (t) => {
  const tab = await newTab(t, shop);
  await submit(tab, "add-user", { Name: "ann", Tags: "managment" }, 422);
  await tab.notice(/"managment" is not a tag/);

  await tab.fill({ Tags: "" });
  await tab.press("Add");
  await tab.notice(/cannot sign in to the dashboard/);
  assert.match(await tab.text("#verdict"), /cannot sign in to the dashboard/);
});

test("new password can close the old connections", async (t) => {
  await cluster.addUser("leaked", "admin");
  const device = await cluster.connectMqtt("shop", "device", { username: "shop:leaked" });
  t.after(() => device.end(true));
  const closed = once(device, "close", { signal: AbortSignal.timeout(60_000) });

  await submit(await newTab(t, shop), "edit-user?name=leaked", { Password: "another long password", "Open connections": "close" });
  await closed;
});

test("deletion of a user names its links, and a link without an owner does not promise to recover", async (t) => {
  await cluster.addUser("owner", "admin");
  await shop.as("owner").run("link create owned --src-queue from --dest-queue to");

  const tab = await newTab(t, shop);
  await tab.open("/actions/delete-user?name=owner");
  assert.match(await tab.text("form.confirm"), /shovel owned in shop/);
  await tab.audit();
  await tab.confirm("owner", "Delete the user");

  await tab.open("/link?name=owned", { heading: /is blocked/ });
  assert.match(await tab.text("#verdict"), /Its owner was deleted/);
  assert.doesNotMatch(await tab.text("main"), /again by itself/);
});

test("renamed policy leaves no old one, and replaces another only after a question", async (t) => {
  const host = await cluster.vhost("renames");
  const names = async () => (await host.run("policy list")).map(({ name }) => name);
  for (const name of ["first", "other"]) await host.run(`policy set ${name} ^${name} max-length=9`);
  const tab = await newTab(t, host);

  await submit(tab, "set-policy?name=first", { Name: "second" });
  assert.deepEqual(await names(), ["other", "second"]);

  await submit(tab, "set-policy?name=second", { Name: "other" });
  assert.match(await tab.text("h1"), /^Replace the policy other/);
  assert.deepEqual(await names(), ["other", "second"]);
  await tab.press("Save");
  assert.deepEqual((await host.run("policy list")).map(({ name, pattern }) => [name, pattern]), [["other", "^first"]]);
});

test("policy with an empty pattern needs a confirmation", async (t) => {
  const tab = await newTab(t, shop);
  await submit(tab, "set-policy", { Name: "all", Definition: "max-length=9" });

  assert.match(await tab.text("h1"), /^Apply the policy to every name/);
  assert.deepEqual(await shop.run("policy list"), []);
});

test("list of policies says which queues each one matches, and which one wins", async (t) => {
  const host = await cluster.vhost("ranks");
  for (const queue of ["orders.eu", "orders.us"]) await host.run(`queue create ${queue} --type classic`);
  await host.run("policy set all-orders ^orders max-length=9");
  await host.run("policy set europe eu$ max-length=5 --priority 1");
  await host.run("policy set misspelt ^ordres max-length=5");

  const tab = await newTab(t, host);
  await tab.open("/policies");
  assert.match(await tab.text("tbody"), /It applies to orders\.us\..*It loses for orders\.eu \(europe wins\)/s);
  assert.match(await tab.text("tbody"), /misspelt.*It matches no queue or exchange/s);
  await tab.audit();
});

test("shovel replaces a paused webhook only after a question, and does not inherit its pause", async (t) => {
  await shop.run("queue create outbox --type classic");
  const tab = await newTab(t, shop);
  await submit(tab, "create-shovel", { Name: "notify", "Source queue": "outbox", "Destination URI": `http://${tab.node.address("http")}/hook` });
  await tab.notice(/The webhook notify is saved. Its requests are unsigned/);
  await admin.run("link pause notify");

  await submit(tab, "create-shovel", { Name: "notify", "Source queue": "outbox", "Destination queue": "archive" });
  assert.match(await tab.text("h1"), /^Replace the webhook notify/);
  assert.match((await findLink("notify")).destination, /http/);
  await tab.audit();

  await tab.press("Replace it");
  await tab.waitFor("h1", /shovel notify is running/);
  assert.equal((await findLink("notify")).pause_reason, "");
});

test("shovel with a misspelt source needs a confirmation", async (t) => {
  const tab = await newTab(t, shop);
  await submit(tab, "create-shovel", { Name: "typo", "Source queue": "outbx", "Destination queue": "archive" });

  assert.match(await tab.text("h1"), /although the queue outbx does not exist/);
  assert.equal(await findLink("typo"), undefined);
});

test("form that is too large returns, and names its limit", async (t) => {
  await shop.run("queue create large");
  const tab = await newTab(t, shop);

  for (const size of [300_000, 3_000_000]) {
    await tab.open("/actions/publish-to-queue?name=large");
    // Typing this much would take the browser seconds.
    await tab.page.getByLabel("Payload").evaluate((field, size) => Object.assign(field, { hidden: true, value: "x".repeat(size) }), size);
    await tab.press("Publish", { status: 413 });
    await tab.notice(/limit of 256 KiB/);
  }
  await tab.fill({ Payload: "small" });
  await tab.press("Publish");
  assert.deepEqual(await shop.peek("large"), ["small"]);
});

test("number is accepted as the pages print it, and the queue filter ignores case", async (t) => {
  const tab = await newTab(t, shop);
  await submit(tab, "create-queue", { Name: "Invoices", "max-length": "5,000" });
  assert.match(await tab.text(".notice .cmd"), /--max-length 5000/);

  await eventually(async () => {
    await tab.open("/queues?contains=iNVOICE");
    assert.match(await tab.text("tbody"), /Invoices/);
  });
});

test("creating a queue that exists says so", async (t) => {
  await shop.run("queue create existing");
  const tab = await newTab(t, shop);

  await submit(tab, "create-queue", { Name: "existing" });
  await tab.notice(/The queue existing already exists/);
});

test("breadcrumbs name the action, and not its button", async (t) => {
  const tab = await newTab(t, shop);

  await tab.open("/actions/set-policy");
  assert.match(await tab.text("#verdict"), /Policies \/ Add a policy/);
});
