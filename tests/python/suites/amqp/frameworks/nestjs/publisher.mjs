// Sends tasks until it is killed. NestJS always publishes with confirms.

import "reflect-metadata";
import { setTimeout as sleep } from "node:timers/promises";
import { ClientProxyFactory, Transport } from "@nestjs/microservices";
import { lastValueFrom, timeout } from "rxjs";

const PAUSE_MS = 20;
// A reply is lost if the worker's node fails between the ack and the reply.
const REPLY_TIMEOUT_MS = 20_000;

const client = ClientProxyFactory.create({
  transport: Transport.RMQ,
  options: { urls: process.env.AMQP_URLS.split(","), queue: "tasks" },
});

// A request precedes each task, so tasks flow only while direct reply-to works.
async function request(number) {
  const answer = await lastValueFrom(client.send("double", number).pipe(timeout(REPLY_TIMEOUT_MS)));
  if (answer !== 2 * number) {
    console.error(`request ${number} received the wrong answer ${answer}`);
    process.exit(1);
  }
}

for (let number = 1; ; number++) {
  try {
    await request(number);
    await lastValueFrom(client.emit("run", number));
    console.log(`confirmed ${number}`);
  } catch (error) {
    console.log(`failed ${number}`);
    console.error(error);
  }

  await sleep(PAUSE_MS);
}
