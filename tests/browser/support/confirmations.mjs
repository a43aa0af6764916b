// One case for each action that asks for a confirmation, or that publishes. `repeats.test.mjs` generates a test from each.
//
// Each function receives the command line of a virtual host, and a name that only this case uses.
//
// - `prepare` makes the action possible. It runs again after the action.
// - `query` opens the dialog, and `fields` are filled in. With `next`, that button leads to the confirmation.
// - `disturb` is what other clients do while the confirmation is open.
// - `count` counts what the action affects.
// - `counts` has its result after `disturb`, and after the action.
// - With `asksAgain`, the confirmation must not cover what `disturb` has done.

import { eventually } from "./eventually.mjs";
import { createTopic, numbered } from "./suite.mjs";

/** Counts 0 for an object that does not exist. */
const orNone = (count) => (cli, name) => count(cli, name).catch((error) => (/_NOT_FOUND|has no session/.test(error) ? 0 : Promise.reject(error)));

const toQueue = (count) => (cli, name) => cli.publish(`${name} --queue`, ...numbered("message", count));
const toTopic = (count) => (cli, name) => cli.publish(name, ...numbered("message", count));
const inQueue = orNone(async (cli, name) => (await cli.peek(name)).length);
const inTopic = orNone(async (cli, name) => (await cli.run(`read ${name} --linearizable`)).length);
const countNamed = (words) => async (cli, name) => (await cli.run(words)).filter((item) => JSON.stringify(item).includes(`"${name}"`)).length;
const inHost = (cli, name) => cli.with({ QUORATE_VHOST: name });

async function fillQueue(cli, name) {
  await cli.run(`queue create ${name} --type classic`);
  await toQueue(5)(cli, name);
}

async function fillTopic(cli, name, options = "") {
  await cli.run(`topic create ${name} --retention-age 1h${options}`);
  await toTopic(5)(cli, name);
}

async function addDeadLetters(cli, name, count) {
  await cli.run(`queue create ${name}`);
  await toQueue(count)(cli, name);
  await cli.consume(`${name} --reject --yes`, count);
}

async function addUser(cli, name) {
  if ((await countNamed("user list")(cli, name)) === 0) await cli.run(`user add ${name} --no-password`);
}

async function publishMqtt(cli, topic, options) {
  const sender = await cli.cluster.connectMqtt(cli.vhost, "sender");
  await sender.publishAsync(topic, "message", { qos: 1, ...options });
  await sender.endAsync();
}

const devices = async (cli) => (await cli.run("connection list")).filter((connection) => JSON.stringify(connection).includes("device-"));

const QUEUE = { prepare: fillQueue, disturb: toQueue(3), count: inQueue };
const TOPIC = { prepare: fillTopic, disturb: toTopic(3), count: inTopic };
const DEAD_LETTERS = {
  prepare: (cli, name) => addDeadLetters(cli, name, 5),
  query: "range=0-4",
  disturb: (cli, name) => addDeadLetters(cli, name, 3),
  count: (cli, name) => inQueue(cli, `${name} --state dead`),
  counts: [8, 3],
};

export const CONFIRMATIONS = {
  purge: { ...QUEUE, counts: [8, 3] },
  move: {
    ...QUEUE,
    prepare: (cli, name) => Promise.all([fillQueue(cli, name), cli.run("queue create moved")]),
    fields: { "To queue": "moved" },
    counts: [8, 3],
  },
  "delete-queue": { ...QUEUE, asksAgain: true, counts: [8, 0] },
  seek: {
    async prepare(cli, name) {
      await createTopic(cli, name, name);
      await toTopic(5)(cli, name);
    },
    query: "to=latest",
    disturb: toTopic(3),
    count: inQueue,
    asksAgain: true,
    counts: [8, 0],
  },
  retry: DEAD_LETTERS,
  discard: DEAD_LETTERS,
  "configure-queue": {
    ...QUEUE,
    async prepare(cli, name) {
      if ((await inQueue(cli, name)) > 0) await cli.run(`queue delete ${name} --yes`);
      await fillQueue(cli, name);
    },
    fields: { "max-length": "2" },
    next: "Change settings",
    asksAgain: true,
    counts: [8, 2],
  },
  remedy: {
    async prepare(cli, name) {
      await cli.run(`queue create ${name}`);
      await cli.run(`queue configure ${name} --delivery-limit none`);
    },
    query: "setting=delivery-limit",
    disturb: (cli, name) => cli.run(`queue configure ${name} --message-ttl 1h`),
    count: async (cli, name) => Number(/delivery-limit +20/.test(await cli.text(`queue describe ${name}`))),
    asksAgain: true,
    counts: [0, 1],
  },
  "set-policy": {
    ...QUEUE,
    async prepare(cli, name) {
      if (await countNamed("policy list")(cli, "short")) await cli.run("policy delete short");
      await fillQueue(cli, name);
    },
    fields: { Name: "short", Pattern: "^set-policy$", Definition: "max-length=2" },
    next: "Save",
    asksAgain: true,
    counts: [8, 2],
  },
  "delete-policy": {
    ...QUEUE,
    async prepare(cli, name) {
      await cli.run(`policy set ${name} ^${name}$ max-length=100 --priority 1`);
      await cli.run(`policy set outranked ^${name}$ max-length=2`);
      await fillQueue(cli, name);
    },
    asksAgain: true,
    counts: [8, 2],
  },
  "configure-topic": {
    ...TOPIC,
    async prepare(cli, name) {
      await cli.run(`topic create ${name}`);
      await cli.run(`topic configure ${name} --retention-age 1h`);
      await toTopic(5)(cli, name);
    },
    fields: { "retention-age": "" },
    next: "Change settings",
    asksAgain: true,
    counts: [8, 0],
  },
  "delete-topic": { ...TOPIC, asksAgain: true, counts: [8, 0] },
  unbind: {
    ...TOPIC,
    async prepare(cli, name) {
      await fillTopic(cli, name, " --auto-delete");
      await cli.run("queue create bound");
      await cli.run(`queue bind bound ${name}`);
    },
    query: "target=bound",
    asksAgain: true,
    counts: [8, 0],
  },
  cancel: {
    async prepare(cli, name) {
      await cli.run(`topic create ${name}`);
      await cli.run(`queue create ${name} ${name}`);
      await cli.publish(`${name} --delay 1h`, "message");
    },
    query: "offset=0",
    disturb: (cli, name) => cli.publish(`${name} --delay 1h`, "later"),
    count: async (cli, name) => (await cli.counters(name)).delayed,
    counts: [2, 1],
  },
  publish: { ...TOPIC, fields: { Payload: "once" }, counts: [8, 9] },
  "publish-copy": { ...TOPIC, query: "offset=0", counts: [8, 9] },
  "publish-to-queue": { ...QUEUE, fields: { Payload: "once" }, counts: [8, 9] },
  "delete-virtual-host": {
    prepare: async (cli, name) => fillQueue(await cli.cluster.vhost(name), name),
    disturb: (cli, name) => toQueue(3)(inHost(cli, name), name),
    count: async (cli, name) => ((await countNamed("vhost list")(cli, name)) ? inQueue(inHost(cli, name), name) : 0),
    asksAgain: true,
    counts: [8, 0],
  },
  "delete-link": {
    prepare: (cli, name) => eventually(() => cli.as("admin").run(`link create ${name} --src-queue a --dest-queue b --paused`)),
    disturb: (cli, name) => cli.as("admin").run(`link create ${name} --src-queue a --dest-queue c --paused`),
    count: countNamed("link list"),
    asksAgain: true,
    counts: [1, 0],
  },
  "create-shovel": {
    async prepare(cli, name) {
      await cli.run("queue create a --type classic");
      await cli.as("admin").run(`link create ${name} --src-queue a --dest-queue b --paused`);
    },
    fields: { Name: "create-shovel", "Source queue": "a", "Destination queue": "replaced" },
    next: "Save",
    disturb: (cli, name) => cli.as("admin").run(`link create ${name} --src-queue a --dest-queue c --paused`),
    count: async (cli) => (await cli.run("link list")).filter((link) => link.destination.includes("replaced")).length,
    asksAgain: true,
    counts: [0, 1],
  },
  "delete-user": {
    prepare: addUser,
    disturb: (cli, name) => cli.run(`permission set ${name} .* .* .*`),
    count: countNamed("user list"),
    asksAgain: true,
    counts: [1, 0],
  },
  "remove-permissions": {
    prepare: (cli, name) => addUser(cli, name).then(() => cli.run(`permission set ${name} a a a`)),
    query: "host=shop",
    disturb: (cli, name) => cli.run(`permission set ${name} b b b`),
    count: countNamed("permission list"),
    asksAgain: true,
    counts: [1, 0],
  },
  "remove-topic-permission": {
    prepare: (cli, name) => addUser(cli, name).then(() => cli.run(`permission set-topic ${name} amq.topic a a`)),
    query: "host=shop&exchange=amq.topic",
    disturb: (cli, name) => cli.run(`permission set-topic ${name} amq.topic b b`),
    count: countNamed("permission list-topic"),
    asksAgain: true,
    counts: [1, 0],
  },
  "delete-mqtt-session": {
    async prepare(cli, name) {
      const device = await cli.cluster.connectMqtt(cli.vhost, name);
      await device.subscribeAsync(name, { qos: 1 });
      await device.endAsync();
      await publishMqtt(cli, name);
    },
    disturb: publishMqtt,
    count: (cli, name) => inQueue(cli, `mqtt-subscription-${name}qos1`),
    asksAgain: true,
    counts: [2, 0],
  },
  "delete-retained": {
    prepare: (cli, name) => publishMqtt(cli, name, { retain: true }),
    disturb: (cli, name) => publishMqtt(cli, name, { retain: true }),
    count: countNamed("mqtt retained"),
    asksAgain: true,
    counts: [1, 0],
  },
  "close-connection": {
    prepare: (cli) => cli.cluster.connectMqtt(cli.vhost, `device-${crypto.randomUUID()}`),
    name: (cli) => eventually(async () => (await devices(cli))[0].id),
    disturb: (cli) => CONFIRMATIONS["close-connection"].prepare(cli),
    count: async (cli) => (await devices(cli)).length,
    counts: [2, 1],
  },
  drain: {
    prepare: (cli) => cli.run("cluster undrain 3"),
    name: () => "3",
    disturb: (cli) => fillQueue(cli, "drain"),
    count: async (cli) => (await cli.cluster.status()).nodes.filter((node) => node.draining).length,
    counts: [0, 1],
  },
};
