// Hostile messages, requests from other sites, sessions and tokens.

import assert from "node:assert/strict";
import fs from "node:fs";
import http from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { VARIANTS, formToken } from "./support/browser.mjs";
import { eventually } from "./support/eventually.mjs";
import { createTopic, startSuite } from "./support/suite.mjs";

const { cluster, traffic, newTab } = await startSuite();

/** Sends a request that a browser would not send. With a `form`, it is a POST. */
async function request(url, { form, ...options } = {}) {
  const response = await new Promise((resolve, reject) => {
    http.request(url, { method: form ? "POST" : "GET", ...options }, resolve).on("error", reject).end(form && `${new URLSearchParams(form)}`);
  });
  return { status: response.statusCode, headers: response.headers, body: await text(response) };
}

async function cookieHeader(tab) {
  return (await tab.page.context().cookies()).map(({ name, value }) => `${name}=${value}`).join("; ");
}

test("hostile message harms no page, and its copy command publishes an identical message", async (t) => {
  const markup = `"'></pre><script id=injected>alert(1)</script><img id=injected src=x onerror=alert(1)>\u202e`;
  const shell = `it's "$(touch harmed)" \`touch harmed\` \\'; touch harmed #`;
  // A routing key cannot contain control characters.
  const controls = "\n\r\t\x07\x1b[2J\n\ndata: x\n";
  const hostile = markup + shell + controls;
  await createTopic(traffic, "hostile", "waiting", "failing");
  await traffic.run("publish hostile", `--routing-key=${markup}$(touch harmed)`, `--key=${hostile}`, `--header=<b id\u202e>=${hostile}`, "--", `-${hostile}${"x".repeat(500)}\n`);
  await traffic.consume("failing --reject --yes", 1);

  for (const variant of [VARIANTS.light, VARIANTS.narrow]) {
    const tab = await newTab(t, traffic, { variant });
    for (const page of ["/topic?name=hostile", "/queue?name=waiting", "/dead-letters", "/message?name=hostile&offset=0"]) {
      await tab.open(page);
      await tab.waitFor("main", /<script id=injected>alert\(1\)<\/script>.*\\u\{202e\}/);
      // Updates take another path into the page than its first load.
      if (page.startsWith("/message") && variant === VARIANTS.light) await tab.nextUpdate();
      assert.equal(await tab.page.locator("#injected").count(), 0, page);
      assert.doesNotMatch(await tab.text("html"), /[\u202e\x07\x1b\r]/, page);
    }
    await tab.audit();
    await traffic.paste(await tab.text("#copy .cmd"));
  }
  const messages = await traffic.run("read hostile --linearizable");
  const [original, ...copies] = messages.map(({ routing_key, key, headers, payload }) => ({ routing_key, key, headers, payload }));
  assert.equal(original.key, hostile);
  assert.deepEqual(copies, [original, original]);
  assert.ok(!fs.existsSync(cluster.file("harmed")));
});

test("form is refused with a foreign Origin, a foreign Host, or without its session's token", async (t) => {
  await createTopic(traffic, "guarded");
  const [tab, otherSession] = [await newTab(t, traffic), await newTab(t, traffic)];
  const page = "/actions/publish?name=guarded";
  for (const each of [tab, otherSession]) await each.open(page);
  const [token, otherToken] = [formToken(await tab.page.content()), formToken(await otherSession.page.content())];
  const own = { cookie: await cookieHeader(tab), origin: tab.node.url };
  const post = async (payload, headers, fields) => (await request(tab.url(page), { headers: { ...own, ...headers }, form: { payload, ...fields } })).status;

  for (const origin of ["https://evil.example", cluster.nodes[1].url, "null"]) assert.equal(await post(origin, { origin }, { token }), 403, origin);
  const host = `evil.example:${tab.node.ports.dashboard}`;
  // A browser sends no cookie to another host name, so a page that has rebound its name must sign in.
  assert.equal(await post("foreign host", { host, origin: `http://${host}`, cookie: "" }, { token }), 303);
  assert.equal((await request(tab.url("/sign-in"), { headers: { host } })).status, 200);
  assert.equal(await post("no token"), 403);
  assert.equal(await post("token of another session", {}, { token: otherToken }), 403);
  assert.equal(await post("genuine", {}, { token }), 303);
  assert.deepEqual((await traffic.run("read guarded --linearizable")).map((message) => message.payload), ["genuine"]);
});

test("scripts can neither read the session cookie nor be injected", async (t) => {
  const tab = await newTab(t, traffic);
  await tab.open("/");
  const cookies = await tab.page.context().cookies();
  assert.deepEqual(cookies.map(({ httpOnly, sameSite }) => [httpOnly, sameSite]), [[true, "Strict"]]);

  await tab.page.evaluate(() => document.head.append(Object.assign(document.createElement("script"), { text: "window.harmed = true" })));
  assert.equal(await tab.page.evaluate(() => window.harmed), undefined);
  // This also shows that the other tests would notice a violation.
  await eventually(() => assert.match(tab.errors.join(), /Content Security Policy/));
  tab.errors.pop();
});

test("sign-out ends an open page, and the old cookie no longer works", async (t) => {
  const tab = await newTab(t, traffic);
  await tab.open("/");
  const [other, cookie] = [await tab.page.context().newPage(), await cookieHeader(tab)];
  await other.goto(tab.url("/nodes"));
  await other.getByRole("button", { name: "Sign out" }).click();
  await tab.waitFor("h1", /^Sign in$/);
  assert.equal((await request(tab.url("/"), { headers: { cookie } })).status, 303);
});

test("changed password ends an open page", async (t) => {
  await cluster.addUser("ann", "admin");
  const tab = await newTab(t, traffic, { user: "ann" });
  await tab.open("/", { heading: /healthy/ });
  await cluster.cli.run("user password ann --new-password-file", cluster.write("new-password", "another long password"));
  await tab.waitFor("h1", /^Sign in$/);
});

test("user signs in with a token, unless it is forged", async (t) => {
  const [token, other] = [cluster.token("robot", "admin"), cluster.token("other", "admin")].map((token) => token.split("."));
  const tab = await newTab(t, traffic, { user: null });
  await tab.open("/", { heading: /^Sign in$/ });
  await tab.fill({ Token: [token[0], token[1], other[2]].join(".") });
  await tab.press("Sign in with a token", { status: 403 });
  await tab.fill({ Token: token.join(".") });
  await tab.press("Sign in with a token");
  assert.match(await tab.text("footer"), /Signed in as robot, role admin/);
});

test("user of one virtual host finds the name of no other on any page", async (t) => {
  const own = await cluster.vhost("own");
  await own.run("user add tenant --tag management --new-password-file", cluster.file("password"));
  await own.run("permission set tenant .* .* .*");
  await cluster.vhost("secret-customer");

  const tab = await newTab(t, own, { user: "tenant" });
  for (const page of ["/nodes", "/", "/virtual-hosts", "/connections", "/search?find=customer"]) {
    await tab.open(page);
    assert.doesNotMatch(await tab.page.content(), /secret-customer/, page);
  }
  assert.doesNotMatch(await eventually(() => own.as("tenant").text("cluster status")), /secret-customer/);
});
