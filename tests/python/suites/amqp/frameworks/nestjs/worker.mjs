// The worker of a NestJS application. It applies the decorators by hand, so that it needs no compiler.

import "reflect-metadata";
import { Controller, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { Ctx, EventPattern, MessagePattern, Payload, Transport } from "@nestjs/microservices";

class Tasks {
  run(number, context) {
    console.log(`ran ${number}`);
    context.getChannelRef().ack(context.getMessage());
  }

  double(number, context) {
    context.getChannelRef().ack(context.getMessage());
    return 2 * number;
  }
}

class Worker {}

function decorateHandler(name, pattern) {
  Payload()(Tasks.prototype, name, 0);
  Ctx()(Tasks.prototype, name, 1);
  pattern(Tasks.prototype, name, Object.getOwnPropertyDescriptor(Tasks.prototype, name));
}

decorateHandler("run", EventPattern("run"));
decorateHandler("double", MessagePattern("double"));
Controller()(Tasks);
Module({ controllers: [Tasks] })(Worker);

const app = await NestFactory.createMicroservice(Worker, {
  transport: Transport.RMQ,
  options: { urls: process.env.AMQP_URLS.split(","), queue: "tasks", noAck: false },
});
await app.listen();
console.log("ready");
