// A poison message is named in every kind of queue, whatever else happens there, and its remedy loses nothing.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/eventually.mjs";
import { Shop } from "./support/shop.mjs";
import { startQuietSuite } from "./support/suite.mjs";

const TYPES = ["standard", "classic", "quorum"];
const FEATURES = ["traffic", "backoff", "exchange"];
const FAILURES = 5;

const { cluster, newTab } = await startQuietSuite({ size: 1 });

/** Starts a worker that acks all but the poison message. It requeues that five times, and then holds it until the result is called. */
async function startWorker(shop, queue) {
  const released = Promise.withResolvers();
  let failures = 0;

  await shop.consume(queue, async (channel, message) => {
    if (message.content.toString() !== "poison") return channel.ack(message);
    if (failures++ === FAILURES) await released.promise;
    channel.nack(message);
  });
  return released.resolve;
}

for (let combination = 0; combination < 2 ** FEATURES.length; combination++) {
  const features = FEATURES.filter((_, index) => combination & (1 << index));

  test(`poison message with ${features.join(" and ") || "nothing else"}`, async (t) => {
    const cli = await cluster.vhost(`poison-${combination}`);
    const shop = Shop.empty(t, cli);
    const channel = await shop.channel("checkout");
    const options = [`--backoff=${features.includes("backoff") ? "fixed:20ms" : "none"}`];
    if (features.includes("exchange")) {
      await cli.run("exchange create failed --type fanout");
      await cli.run("queue create failed failed");
      options.push("--dead-letter-exchange=failed");
    }

    const releases = [];
    for (const type of TYPES) {
      await cli.run(`queue create ${type} --type ${type}`, ...options);
      releases.push(await startWorker(shop, type));
      channel.sendToQueue(type, Buffer.from("poison"));
      if (features.includes("traffic")) shop.repeat(19, () => channel.sendToQueue(type, Buffer.from("good")));
    }

    const tab = await newTab(t, cli);
    await tab.open("/", { heading: /has a poison message/ });
    for (const type of TYPES) await tab.waitFor("#problems", new RegExp(`${type}[^.]*a poison message has failed 5 times`));
    await tab.audit();
    for (const words of ["queue list", "top --once --interval 1s"]) {
      const text = await cli.text(words);
      for (const type of TYPES) assert.match(text, new RegExp(`^.*${type}.*failing.*1 poison message`, "m"), text);
    }

    for (const type of TYPES) {
      await tab.open(`/queue?name=${type}`, { heading: /its messages fail/i });
      await tab.press("Set aside", { within: "#remedies" });
      await tab.press("Set aside", { within: "form.confirm" });
    }
    releases.forEach((release) => release());

    const places = features.includes("exchange") ? ["failed"] : TYPES.map((type) => `${type} --state dead`);
    await eventually(async () => assert.deepEqual((await Promise.all(places.map((words) => cli.peek(words)))).flat(), TYPES.map(() => "poison")));
    await eventually(async () => assert.doesNotMatch(await cli.text("queue list"), /poison/));
  });
}
