// Publishes or consumes numbered messages, and continues on another node when its connection fails.

import { setTimeout as sleep } from "node:timers/promises";
import amqp from "amqplib";

const USAGE = "usage: example.mjs publish QUEUE COUNT URL... | consume QUEUE URL...";
const RECONNECT_DELAY_MS = 500;
/** The most messages that the consumer holds without an ack. */
const PREFETCH = 100;

async function publish(urls, queue, count) {
  // This number outlives the connection, so an unconfirmed message is published again.
  let next = 1;

  await withReconnect(urls, queue, async (channel) => {
    for (; next <= count; next++) {
      channel.sendToQueue(queue, Buffer.from(`${next}`), { persistent: true });
      await channel.waitForConfirms();
      console.log(`confirmed ${next}`);
    }
  });
}

async function consume(urls, queue) {
  await withReconnect(urls, queue, async (channel) => {
    await channel.prefetch(PREFETCH);

    await new Promise((_resolve, reject) => {
      function onMessage(message) {
        if (message === null) return reject(new Error("the server cancelled the consumer"));

        console.log(`received ${message.content}`);
        channel.ack(message);
      }

      channel.on("close", () => reject(new Error("the channel was closed")));
      channel.consume(queue, onMessage).catch(reject);
    });
  });
}

/** Calls `work` with a channel to one node after another, until it succeeds. */
async function withReconnect(urls, queue, work) {
  for (let attempt = 0; ; attempt++) {
    try {
      return await withChannel(urls[attempt % urls.length], queue, work);
    } catch (error) {
      console.error(`reconnecting: ${error}`);
      await sleep(RECONNECT_DELAY_MS);
    }
  }
}

/** Connects to one node, declares the durable queue, and calls `work`. */
async function withChannel(url, queue, work) {
  const connection = await amqp.connect(url, { noDelay: true });
  // An error event without a listener would end the process. The error also makes `work` fail.
  connection.on("error", logError);

  try {
    const channel = await connection.createConfirmChannel();
    channel.on("error", logError);
    await channel.assertQueue(queue, { durable: true });
    await work(channel);
  } finally {
    // Closing fails if the connection is already lost.
    await connection.close().catch(() => {});
  }
}

function logError(error) {
  console.error(error.message);
}

const [command, queue, ...rest] = process.argv.slice(2);

if (command === "publish" && rest.length >= 2 && /^\d+$/.test(rest[0])) {
  await publish(rest.slice(1), queue, Number(rest[0]));
} else if (command === "consume" && rest.length >= 1) {
  await consume(rest, queue);
} else {
  console.error(USAGE);
  process.exitCode = 1;
}
