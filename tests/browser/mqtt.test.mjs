// MQTT sessions, retained messages and topic permissions, in the dashboard and on the command line.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();

test("sleeping devices are no problem, and the largest backlog is found and deleted", async (t) => {
  const host = await cluster.vhost("fleet");
  for (let number = 0; number < 55; number++) {
    const device = await cluster.connectMqtt("fleet", `device-${number}`);
    await device.subscribeAsync(`down/${number}/#`, { qos: 1 });
    await device.endAsync();
  }
  const sender = await cluster.connectMqtt("fleet", "sender", { will: { topic: "down/3/will", payload: "gone", qos: 1 } });
  t.after(() => sender.end(true));
  for (const topic of ["down/7/a", "down/7/b"]) await sender.publishAsync(topic, "", { qos: 1 });

  const tab = await newTab(t, host);
  await tab.open("/queues");
  await tab.waitFor("main", /MQTT sessions have a list of their own/);
  assert.doesNotMatch(await tab.text("main"), /mqtt-subscription/);
  assert.equal(await tab.text("nav .bad"), "");

  await tab.press("MQTT sessions");
  assert.match(await tab.text("h1"), /The virtual host fleet has 56 sessions/);
  assert.match(await tab.text("tbody tr:first-child"), /device-7.*absent for/s);
  await tab.audit();
  await tab.press("device-7");
  assert.match(await tab.text("main"), /2 waiting messages.*down\/7\/#/s);
  await tab.audit();

  await tab.open("/mqtt-sessions?state=connected", { heading: /1 matching session/ });
  await host.paste(await tab.text(".cmd"));
  await tab.press("sender");
  await tab.press("Delete");
  const closed = once(sender, "close");
  await tab.confirm("sender", "Delete the session");
  await closed;
  await tab.open("/mqtt-session?name=sender", { status: 404 });
  await tab.open("/mqtt-session?name=device-3");
  await tab.waitFor("main", /1 waiting message/);

  await host.run("mqtt delete-session device-7");
  await assert.rejects(host.run("mqtt session device-7"), /has no session/);
});

test("retained messages are filtered and deleted, but not shown to an observer", async (t) => {
  const host = await cluster.vhost("plant");
  const sensor = await cluster.connectMqtt("plant", "sensor");
  for (const topic of ["a/1/state", "a/2/state", "b/1/state"]) await sensor.publishAsync(topic, `<b>${topic}`, { qos: 1, retain: true });
  await sensor.endAsync();

  const tab = await newTab(t, host);
  await tab.open("/mqtt-retained");
  await tab.fill({ "Topic filter": "a/+/state" });
  await tab.press("Filter");
  assert.match(await tab.text("tbody"), /^(?!.*b\/1).*<b>a\/1\/state.*<b>a\/2\/state/s);
  await tab.audit();
  await tab.press("Delete a/1/state");
  await tab.confirm("a/1/state", "Delete the message");
  await tab.notice(/Deleted 1 retained message/);

  await assert.rejects(host.run("mqtt delete-retained b/#"), /add --yes/);
  await host.run("mqtt delete-retained b/# --yes");
  assert.deepEqual((await host.run("mqtt retained")).map(({ payload }) => payload), ["<b>a/2/state"]);

  await cluster.cli.run("role put onlooker observe@plant");
  await cluster.addUser("onlooker", "onlooker");
  const onlooker = await newTab(t, host, { user: "onlooker" });
  await onlooker.open("/mqtt-sessions", { heading: /1 session/ });
  await onlooker.open("/mqtt-retained", { status: 403 });
});

test("topic permission is set and removed", async (t) => {
  const host = await cluster.vhost("keys");
  const [{ password }] = await host.run("user add meter --generate-password");
  await host.run("permission set meter", ".*", ".*", ".*");

  const tab = await newTab(t, host);
  await tab.open("/access?contains=mete", { heading: /0 of 1 matching user/ });
  await tab.press("meter");
  await tab.press("Restrict routing keys");
  await tab.press("Continue");
  await tab.fill({ Write: "^up", Read: String.raw`^down\.{client_id}$` });
  await tab.press("Save");
  await host.paste(await tab.text(".notice .cmd"));
  await tab.audit();

  const meter = await cluster.connectMqtt("keys", "m1", { username: "keys:meter", password });
  t.after(() => meter.end(true));
  await meter.subscribeAsync("down/m1");
  await assert.rejects(meter.subscribeAsync("down/m2"));

  await tab.press("Remove amq.topic in keys");
  await tab.press("Remove");
  assert.deepEqual(await host.run("permission list-topic"), []);
});
