// Signing in over TLS, and a webhook over HTTPS.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import https from "node:https";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { VARIANTS } from "./support/browser.mjs";
import { eventually } from "./support/eventually.mjs";
import { startQuietSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startQuietSuite({ size: 1, tls: true, options: ["--links-allow=127.0.0.1:*", "--links-secrets-dir=secrets"] });
const shop = await cluster.vhost("shop");
await shop.run("queue create outbox --type classic");

/** The browser does not know the authority of the tests. */
const SECURE = { ...VARIANTS.light, ignoreHTTPSErrors: true };

function withCertificate(name) {
  cluster.issueCertificate(name, "users-ca");
  const certificate = { origin: cluster.nodes[0].url, certPath: cluster.file(`${name}.crt`), keyPath: cluster.file(`${name}.key`) };
  return { ...SECURE, clientCertificates: [certificate] };
}

/** Checks that the tab receives updates, and that it can submit a form. */
async function use(tab, queue) {
  await tab.nextUpdate();
  await tab.open("/actions/create-queue");
  await tab.fill({ Name: queue });
  await tab.press("Create");
  await tab.notice(/is ready/);
}

test("user signs in with a token, and the session cookie is secure", async (t) => {
  const tab = await newTab(t, shop, { variant: SECURE, user: null });
  await tab.open("/", { heading: /^Sign in$/ });
  await tab.fill({ Token: cluster.token("robot", "admin") });
  await tab.press("Sign in with a token");
  assert.match(await tab.text("footer"), /Signed in as robot/);
  await use(tab, "by-token");

  const cookies = await tab.page.context().cookies();
  assert.deepEqual(cookies.map(({ name, secure }) => [name.startsWith("__Host-"), secure]), [[true, true]]);
});

test("client certificate signs its user in, unless that user does not exist", async (t) => {
  await shop.run("user add ann --role admin --no-password");
  const tab = await newTab(t, shop, { variant: withCertificate("ann"), user: null });
  await tab.open("/");
  assert.match(await tab.text("footer"), /Signed in as ann/);
  await use(tab, "by-certificate");

  const stranger = await newTab(t, shop, { variant: withCertificate("stranger"), user: null });
  await stranger.open("/", { heading: /^Sign in$/ });
});

test("webhook posts over HTTPS, but only to a server that it trusts", async (t) => {
  const bodies = [];
  const identity = { cert: fs.readFileSync(cluster.file("node.crt")), key: fs.readFileSync(cluster.file("node.key")) };
  const server = https.createServer(identity, async (request, response) => {
    bodies.push(await text(request));
    response.end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  fs.cpSync(cluster.file("ca.crt"), cluster.file("secrets/shop/ca.crt"));
  await shop.publish("outbox --queue", "order");

  const tab = await newTab(t, shop, { variant: SECURE });
  const fields = { Name: "notify", "Source queue": "outbox", "Destination URI": `https://127.0.0.1:${server.address().port}/hook` };
  await tab.open("/actions/create-shovel");
  await tab.fill(fields);
  await tab.press("Save");
  await tab.waitFor("h1", /webhook notify is blocked/);
  assert.match(await tab.text("main"), /certificate/);
  assert.deepEqual(bodies, []);

  await tab.open("/actions/create-shovel");
  await tab.fill({ ...fields, "Further keys": "dest-cacertfile=ca.crt" });
  await tab.press("Save");
  await tab.press("Replace it");
  await eventually(() => assert.deepEqual(bodies, ["order"]));
  await eventually(async () => assert.deepEqual(await shop.peek("outbox"), []));
});
