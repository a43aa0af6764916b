// Builds a small shop with a stuck consumer and 14 dead letters, and saves a screenshot of every page.
// With --outage, the pages are saved again with one and with two nodes down.

import fs from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Tab, VARIANTS, launchBrowser } from "./support/browser.mjs";
import { Cluster } from "./support/cluster.mjs";
import { Shop } from "./support/shop.mjs";

const USAGE = "Usage: node screenshots.mjs DIRECTORY [--wait SECONDS] [--outage] [--keep]";

/** Long enough for the remaining nodes to notice a failure and to elect new leaders. */
const ELECTION_MS = 5_000;

async function createUsers(cluster) {
  await cluster.cli.run("role put storefront publish@shop");
  await cluster.cli.run("role put worker consume@shop");
  await cluster.cli.run("role put support consume,configure@shop");
  const users = { checkout: "storefront", billing: "worker", mailer: "worker", warehouse: "worker", ann: "support" };
  for (const [user, role] of Object.entries(users)) await cluster.addUser(user, role);
  await cluster.cli.run("quota set --of-user checkout --messages-per-second 2000 --bytes-per-second 5000000");
}

/** The queue of docs/getting-started.md, in the virtual host "/". */
async function saveFirstQueue(cluster, tab, directory) {
  const shop = Object.assign(new Shop(), { cluster, cli: { vhost: "%2F" } });
  const channel = await shop.channel("publisher");
  await channel.assertQueue("signups");
  for (const name of ["ann", "bob", "eve"]) channel.sendToQueue("signups", Buffer.from(name), { persistent: true });
  await channel.waitForConfirms();

  tab.vhost = "/";
  await tab.open("/queue?name=signups");
  await tab.page.screenshot({ path: path.join(directory, "getting-started.png"), fullPage: true, clip: { x: 0, y: 0, width: 1280, height: 860 } });
  tab.vhost = "shop";
  await shop.close();
}

async function saveScreenshots(cluster, directory, { outage }) {
  const browser = await launchBrowser();
  const newTab = async (variant) => Tab.create(await browser.newContext(variant), { node: cluster.nodes[1], vhost: "shop", variant });
  const save = async (tab, name, page) => {
    await tab.open(page);
    await tab.page.screenshot({ path: path.join(directory, `${name}.png`), fullPage: true });
  };
  const pages = {
    overview: "/",
    queues: "/queues",
    queue: "/queue?name=billing",
    "delay-queue": "/queue?name=reminders.delay",
    "dead-letters": "/dead-letters",
    topics: "/topics",
    topic: "/topic?name=orders",
    stream: "/topic?name=amq.stream.audit",
    message: "/message?name=amq.default&offset=3",
    trace: "/trace?find=email-3",
    nodes: "/nodes",
    connections: "/connections",
    access: "/access",
    purge: "/actions/purge?name=billing",
  };
  const tab = await newTab(VARIANTS.light);
  await save(tab, "sign-in", "/sign-in");
  await tab.signIn("admin");
  for (const [name, page] of Object.entries(pages)) await save(tab, name, page);
  for (const [name, variant] of [["overview-dark", VARIANTS.dark], ["overview-360", VARIANTS.narrow]]) {
    const other = await newTab(variant);
    await other.signIn("admin");
    await save(other, name, "/");
  }
  await saveFirstQueue(cluster, tab, directory);

  const failures = outage ? { "one-down": cluster.nodes[0], "two-down": cluster.nodes[2] } : {};
  for (const [prefix, node] of Object.entries(failures)) {
    await node.kill();
    await sleep(ELECTION_MS);
    for (const [name, page] of Object.entries(pages)) {
      await tab.page.goto(tab.url(page));
      await tab.page.screenshot({ path: path.join(directory, `${prefix}-${name}.png`) });
    }
  }
  await browser.close();
}

const options = { wait: { type: "string", default: "600" }, outage: { type: "boolean" }, keep: { type: "boolean" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (positionals.length !== 1 || !(Number(values.wait) >= 0)) {
  console.error(USAGE);
  process.exit(2);
}
const [directory] = positionals;
fs.mkdirSync(directory, { recursive: true });
// Exiting stops the cluster and deletes its data.
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit());

const cluster = await Cluster.start();
const cli = await cluster.vhost("shop");
await createUsers(cluster);
const shop = await Shop.open(cluster, cli);
await shop.consume("billing", () => {});
await shop.failEmails(14);
shop.startTraffic(40);
if (values.keep) console.log(`Dashboard: ${cluster.nodes[1].url}\nSign in as admin, with the password ${cluster.password}`);
console.log(`Waiting ${values.wait} s for the charts to fill.`);
await sleep(values.wait * 1_000);
await saveScreenshots(cluster, directory, values);
console.log(`The screenshots are in ${directory}.`);
if (values.keep) console.log("Ctrl-C stops the cluster.");
else process.exit();
