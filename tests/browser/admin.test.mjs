// Virtual hosts, users, policies and declarations, in the dashboard and on the command line. An AMQP application checks
// the results.

import amqp from "amqplib";
import assert from "node:assert/strict";
import { test } from "node:test";
import { VARIANTS } from "./support/browser.mjs";
import { eventually } from "./support/eventually.mjs";
import { startSuite } from "./support/suite.mjs";

const { cluster, newTab } = await startSuite();
const { cli } = cluster;

/** Opens a confirming channel, which is closed after the test. */
async function openChannel(t, vhost, user = "admin") {
  const connection = await amqp.connect(`amqp://${user}:${cluster.password}@${cluster.nodes[0].address("amqp")}/${vhost}`);
  connection.on("error", () => {});
  t.after(() => connection.close().catch(() => {}));

  const channel = await connection.createConfirmChannel();
  channel.on("error", () => {});
  return channel;
}

async function send(channel, queue, count) {
  for (let number = 0; number < count; number++) channel.sendToQueue(queue, Buffer.from(`${number}`));
  await channel.waitForConfirms();
}

/** Adds a user with RabbitMQ's three patterns in one virtual host. */
async function addUser(name, tag, vhost, ...patterns) {
  await cli.run(`user add ${name} --tag ${tag} --new-password-file`, cluster.file("password"));
  await cli.run(`permission set ${name} -p ${vhost}`, ...patterns);
  // The commands choose any node, and a new user can take a moment to reach it.
  for (const node of cluster.nodes) await eventually(() => cli.as(name).run(`queue list -p ${vhost} --nodes ${node.address("client")}`));
  return cli.as(name);
}

test("queues and exchanges from forms and commands equal an application's declarations", async (t) => {
  const host = await cluster.vhost("declared");
  const tab = await newTab(t, host);
  await tab.open("/topics");
  await tab.press("Create a topic");
  await tab.fill({ Name: "failed", type: "fanout" });
  await tab.press("Create");
  await tab.open("/queues");
  await tab.press("Create a queue");
  await tab.fill({ Name: "emails", type: "quorum", "max-length": "many" });
  await tab.press("Create", { status: 422 });
  await tab.notice(/Max-length/);
  await tab.fill({ "max-length": "2", "dead-letter-exchange": "failed" });
  await tab.press("Create");
  await host.paste(await tab.text(".notice .cmd"));

  await cli.run("queue create overflow -p declared --type classic --durable=false");
  await cli.run("exchange create events --vhost declared --type topic --argument alternate-exchange=failed");
  await host.run("queue bind overflow failed");
  await assert.rejects(host.run("queue create emails --type quorum"), /QUEUE_EXISTS/);

  const channel = await openChannel(t, "declared");
  await channel.assertExchange("failed", "fanout");
  await channel.assertExchange("events", "topic", { alternateExchange: "failed" });
  await channel.assertQueue("overflow", { durable: false });
  await channel.assertQueue("emails", { arguments: { "x-queue-type": "quorum" }, maxLength: 2, deadLetterExchange: "failed" });
  await send(channel, "emails", 5);
  await eventually(async () => assert.deepEqual(await host.peek("overflow"), ["0", "1", "2"]));

  const [{ bindings }] = await cli.run("binding list -p declared");
  assert.deepEqual(bindings.map(({ topic, queue }) => [topic, queue]), [["failed", "overflow"]]);
});

test("declaration needs the permissions that it needs over AMQP", async () => {
  await cli.run("vhost add narrow");
  const app = await addUser("narrow", "management", "narrow", "^own", "^own", ".*");

  await app.run("queue create own -p narrow --type quorum");
  await assert.rejects(app.run("queue create other -p narrow --type quorum"), /PERMISSION_DENIED/);
  await assert.rejects(app.run("queue create own.2 -p narrow --argument x-dead-letter-exchange=other"), /needs publish/);
  await assert.rejects(app.run("queue create own -p / --type quorum"), /PERMISSION_DENIED/);
});

test("user is added, permitted, demoted and deleted", async (t) => {
  const host = await cluster.vhost("people");
  const tab = await newTab(t, host);
  const stored = async () => (await cli.run("user list")).find(({ name }) => name === "ann");
  await tab.open("/access");
  await tab.press("Add a user");
  await tab.fill({ Name: "ann", Password: cluster.password, Tags: "administrator, impersonator", Roles: "unknown" });
  await tab.press("Add", { status: 404 });
  assert.ok(!(await tab.page.content()).includes(cluster.password));
  await tab.fill({ Password: cluster.password, Roles: "" });
  await tab.press("Add");
  await tab.press("Set permissions");
  await tab.fill({ "Virtual host": "people" });
  await tab.press("Continue");
  await tab.fill({ Configure: "^ann", Write: "", Read: "^ann-reads" });
  await tab.press("Save");
  await tab.audit();

  const channel = await openChannel(t, "people", "ann");
  await channel.assertQueue("ann.jobs");
  await assert.rejects(channel.assertQueue("bob.jobs"), /ACCESS_REFUSED/);
  await tab.open("/access", { heading: /^2 of \d+ users are administrators/ });
  assert.match(await tab.text("main"), /in people: configure \^ann, write \(nothing\), read \^ann-reads.*administrator, impersonator/s);

  await tab.press("ann");
  await tab.press("Change tags or password");
  await tab.fill({ Tags: "impersonator" });
  await tab.press("Save");
  assert.deepEqual([(await stored()).tags, (await stored()).has_password], [["impersonator"], true]);
  await tab.press("Remove people");
  await tab.press("Remove");
  assert.deepEqual(await cli.run("permission list -p people"), []);
  await tab.press("Delete");
  await tab.confirm("ann", "Delete the user");
  assert.equal(await stored(), undefined);
});

test("policy says how many messages it removes, and only a policymaker sets it", async (t) => {
  const host = await cluster.vhost("limited");
  const channel = await openChannel(t, "limited");
  await channel.assertQueue("jobs");
  await send(channel, "jobs", 5);
  const manager = await addUser("manager", "management", "limited", ".*", ".*", ".*");
  const maker = await addUser("maker", "policymaker", "limited", ".*", ".*", ".*");

  await assert.rejects(manager.run("policy set short ^jobs max-length=9 -p limited"), /PERMISSION_DENIED/);
  await assert.rejects(maker.run("policy set short ^jobs max-length=9 -p limited --operator"), /PERMISSION_DENIED/);
  await assert.rejects(maker.run("policy set short ^jobs ha-mode=all -p limited"), /invalid key ha-mode/);
  await assert.rejects(maker.run("policy set short ^jobs max-length=1 -p limited"), /remove 4 waiting/);

  const tab = await newTab(t, host, { user: "maker" });
  await tab.open("/actions/set-policy?operator=true", { status: 403 });
  await tab.open("/policies", { heading: /no policy/ });
  await tab.press("Add a policy");
  await tab.fill({ Name: "short", Pattern: "^jobs", Definition: "max-length=2" });
  await tab.press("Save");
  assert.match(await tab.text("h1"), /removes 3 waiting messages/);
  assert.equal((await host.peek("jobs")).length, 5);
  await tab.confirm("short", "Save and remove the messages");
  await eventually(async () => assert.deepEqual(await host.peek("jobs"), ["3", "4"]));
  assert.deepEqual((await host.run("policy list")).map(({ definition }) => JSON.parse(definition)), [{ "max-length": 2 }]);

  await tab.press("Delete short");
  await tab.press("Delete");
  assert.deepEqual(await host.run("policy list"), []);
});

test("virtual host is added, and its deletion first counts its messages", async (t) => {
  const tab = await newTab(t, cli, { variant: VARIANTS.noscript });
  await tab.open("/virtual-hosts");
  await tab.press("Add a virtual host");
  await tab.fill({ Name: "doomed", Description: "for a test", "Default queue type": "quorum" });
  await tab.press("Add");
  assert.equal((await cli.run("vhost describe doomed"))[0].default_queue_type, "quorum");
  await cluster.balanceLeaders();

  const channel = await openChannel(t, "doomed");
  await channel.assertQueue("jobs");
  await channel.assertQueue("log", { arguments: { "x-queue-type": "stream" } });
  await Promise.all([send(channel, "jobs", 3), send(channel, "log", 4)]);
  const owner = await addUser("owner", "management", "doomed", ".*", ".*", ".*");
  await assert.rejects(owner.run("vhost delete doomed --yes"), /PERMISSION_DENIED/);
  await assert.rejects(cli.run("vhost delete doomed"), /has 7 messages, 2 queues and 0 exchanges/);
  await assert.rejects(cli.run("vhost delete / --yes"), /VHOST_NOT_EMPTY/);

  await tab.press("Delete doomed");
  assert.match(await tab.text("h1"), /^Delete doomed and its 7 messages/);
  await tab.confirm("doomed", "Delete the virtual host");
  assert.ok(!(await cli.run("vhost list")).some(({ name }) => name === "doomed"));
  assert.deepEqual(await cli.run("permission list -p doomed"), []);
});

test("user without a tag or a role cannot use the dashboard, and the last administrator has a warning", async (t) => {
  await cli.run("vhost add plain");
  await addUser("app", "management", "plain", ".*", ".*", ".*");
  const tab = await newTab(t, cli, { user: "app" });
  await tab.page.goto(`${tab.node.url}/`);
  await cli.run("user tags app");
  await tab.waitFor("h1", /^Sign in$/);

  await tab.fill({ User: "app", Password: cluster.password });
  await tab.press("Sign in", { status: 403 });
  await tab.waitFor("main", /may not use the dashboard/);

  await tab.signIn("admin");
  await tab.open("/actions/delete-user?name=admin");
  assert.match(await tab.text("main"), /This is the last administrator/);
});

test("search covers all virtual hosts and their streams, but only the names that the user may see", async (t) => {
  for (const vhost of ["east", "west"]) await cli.run(`vhost add ${vhost}`);
  await cluster.balanceLeaders();
  await cli.run("queue create audit -p east --type stream");
  for (const name of ["audit.open", "audit.secret"]) await cli.run(`queue create ${name} -p west --type classic`);
  const clerk = await addUser("clerk", "none", "west", "", "", "open$");
  const search = async (as) => (await as.run("search audit")).map(({ vhost, kind, name }) => `${vhost} ${kind} ${name}`);

  await eventually(async () => assert.deepEqual(await search(cli), ["east stream audit", "west queue audit.open", "west queue audit.secret"]));
  await eventually(async () => assert.deepEqual(await search(clerk), ["west queue audit.open"]));
  assert.deepEqual((await clerk.run("vhost list")).map(({ name, queues }) => [name, queues]), [["west", 1]]);
  await assert.rejects(clerk.run("policy list -p west"), /PERMISSION_DENIED/);
  assert.equal((await cli.run("queue describe audit -p east"))[0].topic.name, "amq.stream.audit");

  const tab = await newTab(t, cli);
  await tab.open("/");
  await tab.waitFor("#virtual-hosts", /traffic/);
  assert.doesNotMatch(await tab.text("h1"), /no messages yet/);
  await tab.fill({ "Find a name or message ID": "audit" });
  await Promise.all([tab.page.waitForNavigation(), tab.page.keyboard.press("Enter")]);
  await tab.press("audit");
  assert.match(tab.page.url(), /\/topic\?name=amq.stream.audit&vhost=east/);
});
