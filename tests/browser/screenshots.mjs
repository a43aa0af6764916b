// Builds a small shop with a stuck consumer and 14 dead letters, and saves a screenshot of every page.
// With --healthy, the shop has neither. With --outage, the pages are saved again with one and with two nodes down.

import fs from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Tab, VARIANTS, launchBrowser } from "./support/browser.mjs";
import { Cluster } from "./support/cluster.mjs";

const USAGE = "Usage: node screenshots.mjs DIRECTORY [--wait SECONDS] [--healthy] [--outage] [--keep]";

/** Long enough for the remaining nodes to notice a failure and to elect new leaders. */
const ELECTION_MS = 5_000;

const order = (n) => JSON.stringify({ order: 48_200 + n, customer: 1_000 + ((n * 37) % 900), items: 1 + (n % 4), total: price(n) });
const payment = (n) => JSON.stringify({ payment: `pay_${91_400 + n}`, order: 48_200 + n, amount: price(n), currency: "EUR" });
const email = (n) => JSON.stringify({ to: `customer${1_000 + ((n * 37) % 900)}@example.com`, template: "order-confirmation", order: 48_200 + n });
const price = (n) => (990 + ((n * 7_919) % 15_000)) / 100;

async function createUsers(cluster) {
  await cluster.cli.run("role put storefront publish@shop");
  await cluster.cli.run("role put worker consume@shop");
  await cluster.cli.run("role put support consume,configure@shop");
  const users = { checkout: "storefront", billing: "worker", mailer: "worker", warehouse: "worker", ann: "support" };
  for (const [user, role] of Object.entries(users)) await cluster.addUser(user, role);
  await cluster.cli.run("quota set --of-user checkout --messages-per-second 2000 --bytes-per-second 5000000");
}

async function createTopics(shop) {
  await shop.run("topic create orders --retention-age 7d");
  await shop.run("topic create payments --retention-age 30d --message-id-window 2m");
  await shop.run("topic create emails --retention-age 1d");
  const subscriptions = [
    "billing orders *.paid",
    "packing orders *.paid",
    "warehouse-sync orders",
    "receipts payments *.captured",
    "fraud-check payments",
    "mailer emails --max-attempts 5 --backoff exponential:100ms:1m",
    "audit orders",
  ];
  for (const subscription of subscriptions) await shop.run(`subscription create ${subscription}`);
  await shop.run("subscription bind audit payments");
  await shop.run("subscription bind audit emails");
}

async function createDeadLetters(shop) {
  const shipped = (n) => JSON.stringify({ ...JSON.parse(email(n)), template: "order-shipped-v2" });
  await shop.publish("emails --subject order.shipped --header template=order-shipped-v2", ...Array.from({ length: 11 }, (_, n) => shipped(n)));
  await shop.consume("mailer --nack", 11 * 5);
  await shop.publish("payments --subject card.captured", ...[1, 2, 3].map((n) => payment(n).replace("EUR", "XXX")));
  await shop.consume("receipts --reject", 3);
}

function startTraffic(shop, { healthy }) {
  const [checkout, json] = [shop.as("checkout"), "--header content-type=application/json"];
  checkout.startPublisher(`orders --subject web.created ${json}`, 21, order);
  checkout.startPublisher(`orders --subject web.paid ${json}`, 19, order);
  checkout.startPublisher(`payments --subject card.captured ${json}`, 18, payment);
  checkout.startPublisher(`emails --subject order.confirmed ${json}`, 8, email);
  if (healthy) shop.as("billing").start("consume billing --credit 50");
  else shop.as("billing").startStuckConsumer("billing --credit 50");
  const consumers = [
    ["warehouse", "packing --credit 100"],
    ["warehouse", "packing --credit 100"],
    ["warehouse", "warehouse-sync"],
    ["billing", "receipts --credit 100"],
    ["billing", "fraud-check --credit 50"],
    ["mailer", "mailer --credit 100"],
    ["ann", "audit"],
  ];
  for (const [user, words] of consumers) shop.as(user).start(`consume ${words}`);
}

async function saveScreenshots(cluster, directory, { outage }) {
  const browser = await launchBrowser();
  const newTab = async (variant) => Tab.create(await browser.newContext(variant), { node: cluster.nodes[1], namespace: "shop", variant });
  const save = async (tab, name, page) => {
    await tab.open(page);
    await tab.page.screenshot({ path: path.join(directory, `${name}.png`), fullPage: true });
  };
  const pages = {
    overview: "/",
    subscriptions: "/subscriptions",
    subscription: "/subscription?name=billing",
    "dead-letters": "/dead-letters",
    topics: "/topics",
    topic: "/topic?name=orders",
    message: "/message?name=emails&offset=3",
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

const options = { wait: { type: "string", default: "600" }, healthy: { type: "boolean" }, outage: { type: "boolean" }, keep: { type: "boolean" } };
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
const shop = await cluster.namespace("shop");
await createUsers(cluster);
await createTopics(shop);
if (!values.healthy) await createDeadLetters(shop);
startTraffic(shop, values);
if (values.keep) console.log(`Dashboard: ${cluster.nodes[1].url}\nSign in as admin, with the password ${cluster.password}`);
console.log(`Waiting ${values.wait} s for the charts to fill.`);
await sleep(values.wait * 1_000);
await saveScreenshots(cluster, directory, values);
console.log(`The screenshots are in ${directory}.`);
if (values.keep) console.log("Ctrl-C stops the cluster.");
else await cluster.stop();
