// The updates of open pages, the actions on nodes, and what the pages say when nodes fail.

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { VARIANTS } from "./support/browser.mjs";
import { eventually } from "./support/eventually.mjs";
import { createTopic, startSuite } from "./support/suite.mjs";

const VERDICT_MS_MAX = 2_000;
/** A busy machine can delay one measurement. A slow dashboard fails all of them. */
const MEASUREMENTS_MAX = 3;

const { cluster, traffic, newTab } = await startSuite();
const leaderOfTraffic = () => eventually(async () => cluster.nodes[(await cluster.groupOf("traffic")).leader - 1] ?? assert.fail("no leader"));

// A test that fails must not leave the next one without nodes.
afterEach(async () => {
  cluster.nodes.forEach((node) => node.start());
  await Promise.all(cluster.nodes.map((node) => node.ready()));
});

test("update keeps a checked checkbox, the focus and an open menu", async (t) => {
  await createTopic(traffic, "emails", "mailer");
  await traffic.publish("emails", "first", "second");
  await traffic.consume("mailer --reject --yes", 1);
  const tab = await newTab(t, traffic);
  await tab.open("/dead-letters", { heading: /^1 message failed/ });
  const checkbox = (offset) => tab.page.getByLabel(`Select emails@${offset}`);
  await tab.page.locator("#vhosts summary").click();
  await checkbox(0).check();
  // Updates never touch the value of the focused element, so the focus must be elsewhere to test the checkbox.
  const link = tab.page.getByRole("link", { name: "emails@0" });
  await link.focus();

  await traffic.consume("mailer --reject --yes", 1);
  await tab.waitFor("h1", /^2 messages failed/);
  assert.deepEqual([await checkbox(0).isChecked(), await checkbox(1).isChecked()], [true, false]);
  assert.ok(await link.evaluate((element) => element === document.activeElement));
  assert.ok(await tab.page.locator("#vhosts ul").isVisible());
  await tab.audit();
  // The updated form still has a valid token.
  await tab.press("Retry");
  assert.deepEqual(await traffic.peek("mailer --state dead"), ["second"]);
});

test("hidden tab closes its event stream, and opens it again when it is shown", async (t) => {
  const tab = await newTab(t, traffic);
  const streams = new Set();
  tab.page.on("request", (request) => request.resourceType() === "eventsource" && streams.add(request));
  for (const event of ["requestfinished", "requestfailed"]) tab.page.on(event, (request) => streams.delete(request));
  // A headless browser never hides a tab.
  const setHidden = (value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
  };
  await tab.open("/");
  await eventually(() => assert.equal(streams.size, 1));
  await tab.page.evaluate(setHidden, true);
  await eventually(() => assert.equal(streams.size, 0));
  await tab.page.evaluate(setHidden, false);
  await tab.nextUpdate();
  assert.equal(streams.size, 1);
});

test("node is drained and undrained", async (t) => {
  const draining = async () => (await cluster.status()).nodes.filter((node) => node.draining).map((node) => node.id);
  const tab = await newTab(t, traffic);
  await tab.open("/nodes", { heading: /^Yes/ });
  await tab.press("Drain node 3");
  await tab.confirm("3", "Drain the node");
  await tab.waitFor("h1", /^No\. Node 3 is drained/);
  await tab.audit();
  assert.deepEqual(await draining(), [3]);
  assert.doesNotMatch(await tab.text("#nodes table"), /Drain node/);

  const drained = await newTab(t, traffic, { node: cluster.nodes[2] });
  await drained.open("/nodes", { heading: /^No\. Node 3 is drained/ });
  await drained.notice(/This node is drained/);
  for (const page of ["/queue?name=counter", "/topic?name=clicks", "/topics"]) {
    assert.doesNotMatch(await (await drained.page.request.get(drained.url(page))).text(), /"\/actions\//, page);
  }

  await tab.press("Undrain node 3");
  await tab.waitFor("h1", /^Yes/);
  assert.deepEqual(await draining(), []);
});

test("while a drained node is stopped, the next step is to start it", async (t) => {
  const tab = await newTab(t, traffic);
  await eventually(() => cluster.cli.run("cluster drain 3"));
  await cluster.nodes[2].kill();

  await tab.open("/nodes");
  await tab.waitFor("main", /[Ss]tart node 3 again when your work there is done/);
  assert.doesNotMatch(await tab.text("main"), /Wait\b/);

  cluster.nodes[2].start();
  await tab.waitFor("h1", /^Yes/);
});

test("leader is moved, and the leaders are rebalanced", async (t) => {
  // The nodes balance the leaders of virtual hosts by themselves, which would undo a move. They leave the system group alone.
  const systemLeader = async () => (await cluster.status()).groups.find((group) => group.id === 0).leader;
  const target = ((await systemLeader()) % 3) + 1;
  const tab = await newTab(t, traffic);
  await tab.open("/nodes", { heading: /^Yes/ });
  await tab.press("Move leader of group 0");
  await tab.fill({ "New leader": `${target}` });
  await tab.press("Move leader");
  await tab.notice(new RegExp(`Node ${target} now leads group 0`));
  assert.equal(await systemLeader(), target);

  await tab.press("Rebalance leaders");
  await tab.notice(/leaders? (was|were) moved/);

  // The setup has rebalanced as ops.
  const users = () => tab.node.audited("rebalance").map(({ user }) => user).filter((user) => user !== "ops");
  await eventually(() => assert.deepEqual(users(), ["admin"]));
});

/** Kills the leader, restarts it, and returns how long the overview took to report the failure. */
async function measureVerdict(t, variant) {
  const leader = await leaderOfTraffic();
  const tab = await newTab(t, traffic, { variant, node: cluster.nodes.find((node) => node !== leader) });
  await tab.open("/", { heading: /^The cluster is healthy/ });
  // The worst moment for a failure is just after an update.
  if (variant.javaScriptEnabled) await tab.nextUpdate();
  tab.expectOutage();
  const killedAt = performance.now();
  await leader.kill();
  await tab.waitFor("h1", new RegExp(`^Node ${leader.id} does not answer\\.`));
  const elapsedMs = Math.round(performance.now() - killedAt);
  leader.start();
  await tab.waitFor("h1", /^The cluster is healthy/);
  // The next measurement may kill the node of this tab.
  await tab.page.close();
  return elapsedMs;
}

for (const [name, variant] of Object.entries(VARIANTS)) {
  test(`${name}: verdict changes within 2 s when the leader is killed, and recovers`, async (t) => {
    const times = [];
    do times.push(await measureVerdict(t, variant));
    while (times.at(-1) > VERDICT_MS_MAX && times.length < MEASUREMENTS_MAX);
    t.diagnostic(`the verdict changed after ${times.join(" ms, ")} ms`);
    assert.ok(times.at(-1) <= VERDICT_MS_MAX, `${times} ms`);
  });
}

test("pages report that their own node is gone, and that the majority is lost", async (t) => {
  const [first, second, third] = cluster.nodes;
  const group = await cluster.groupOf("traffic");
  const [orphan, survivor] = [await newTab(t, traffic, { node: first }), await newTab(t, traffic, { node: third })];
  for (const tab of [orphan, survivor]) await tab.open("/", { heading: /^The cluster is healthy/ });
  assert.ok(await orphan.page.locator("#gone").isHidden());
  for (const tab of [orphan, survivor]) tab.expectOutage();
  await first.kill();
  await orphan.waitFor("#gone:visible", /Node 1 stopped answering at \d\d:\d\d:\d\d/);
  const links = await orphan.page.locator("#gone a").evaluateAll((links) => links.map((link) => link.origin));
  assert.deepEqual(links, [second.url, third.url]);
  await orphan.audit();

  await survivor.open("/topics");
  await survivor.waitFor("#outage.warn", /Node 1 does not answer.*Confirmed messages are safe/s);
  await survivor.audit();
  await survivor.open("/");

  // A leader that survives alone still has figures, but they are out of date.
  await eventually(() => traffic.run(`cluster transfer-leader ${group.id} --to 3`));
  await second.kill();
  await survivor.waitFor("h1", /^Outage: nodes 1 and 2 do not answer\./);
  assert.equal(await survivor.text("#figures, #problems"), "");
  await survivor.audit();

  for (const [page, status] of Object.entries({ "/queues": 503, "/dead-letters": 503, "/topics": 503, "/nodes": 200, "/connections": 200, "/": 200 })) {
    await survivor.open(page, { status });
    assert.match(await survivor.text("#outage.bad"), /Outage: nodes 1 and 2 do not answer/, page);
    assert.doesNotMatch(await survivor.text("main"), /elect|safe|down|Drain|Rebalance/, page);
  }

  [first, second].forEach((node) => node.start());
  await survivor.waitFor("h1", /^The cluster is healthy/);
  // A sign-in outlasts a restart.
  await orphan.waitFor("h1", /^The cluster is healthy/);
});
