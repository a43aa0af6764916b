// A shop that uses RabbitMQ's usual topologies over AMQP: work queues, a delay queue, a retry loop, dead letters through the default
// exchange, replies and a stream. The tests and the screenshots share it.

import amqp from "amqplib";

const REPLY_TO = "amq.rabbitmq.reply-to";
const QUORUM = { "x-queue-type": "quorum" };

const price = (n) => (990 + ((n * 7_919) % 15_000)) / 100;
const order = (n) => ({ order: 48_200 + n, customer: 1_000 + ((n * 37) % 900), total: price(n) });
const email = (n, template) => ({ to: `customer${1_000 + ((n * 37) % 900)}@example.com`, template, order: 48_200 + n });

export class Shop {
  #connections = [];
  #timers = [];
  #isOpen = true;

  /** Declares the healthy part of the shop in the virtual host of `cli`, and starts its consumers. */
  static async open(cluster, cli) {
    const shop = Object.assign(new Shop(), { cluster, cli });
    const policy = { vhost: cli.vhost, name: "limit", pattern: "^(billing|packing)$", "apply-to": "queues", definition: { "max-length": 1_000_000 } };
    await cli.run("definitions import", cluster.write("policy.json", JSON.stringify({ policies: [policy] })));

    shop.publisher = await shop.channel("checkout");
    await shop.#declare();
    await shop.#startConsumers();
    return shop;
  }

  /** A shop without queues or traffic, which closes after the test `t`. */
  static empty(t, cli) {
    const shop = Object.assign(new Shop(), { cluster: cli.cluster, cli });
    t.after(() => shop.close());
    return shop;
  }

  /** Opens a connection with this name. */
  async channel(name) {
    const node = this.cluster.nodes[this.#connections.length % this.cluster.nodes.length];
    const url = `amqp://admin:${this.cluster.password}@${node.address("amqp")}/${this.cli.vhost}`;
    const connection = await amqp.connect(url, { clientProperties: { connection_name: name } });
    // The connection ends with its node, and the whole shop then stops.
    connection.on("error", () => {}).on("close", () => this.#stop());
    this.#connections.push(connection);

    const channel = await connection.createConfirmChannel();
    await channel.prefetch(50);
    return channel;
  }

  /** Starts a consumer that calls `handle(channel, message)`, which by default acks. Returns its channel. */
  async consume(queue, handle = (channel, message) => channel.ack(message), options = {}) {
    const channel = await this.channel(`${queue}-1`);
    await channel.consume(queue, (message) => message && this.#isOpen && handle(channel, message), options);
    return channel;
  }

  publish(exchange, key, body, properties = {}) {
    this.publisher.publish(exchange, key, Buffer.from(JSON.stringify(body)), { persistent: true, contentType: "application/json", ...properties });
  }

  /** Calls `action(number)` about `perSecond` times each second. */
  repeat(perSecond, action) {
    let number = 0;
    this.#timers.push(setInterval(() => action(number++), 1_000 / perSecond));
  }

  /** Starts steady traffic of about `rate` orders per second. */
  startTraffic(rate) {
    this.repeat(rate, (n) => this.publish("orders", n % 2 ? "order.paid" : "order.created", order(n), { messageId: `order-${48_200 + n}` }));
    this.repeat(rate / 4, (n) => this.publish("", "mailer", email(n, "order-confirmation")));
    this.repeat(rate / 4, (n) => this.publish("", "reminders.delay", email(n, "rate-your-order")));
    this.repeat(rate / 4, (n) => this.publish("documents", "", order(n), { headers: { format: "pdf" } }));
    this.repeat(rate / 4, (n) => this.publish("", "webhooks", order(n)));
    this.repeat(1, (n) => this.caller.sendToQueue("prices", Buffer.from(`${n}`), { replyTo: REPLY_TO }));
  }

  /** The mailer rejects these messages, and they move to mailer.dlq. */
  async failEmails(count) {
    const template = "order-shipped-v2";
    for (let n = 0; n < count; n++) this.publish("amq.topic", "email.shipped", email(n, template), { headers: { template }, messageId: `email-${n}` });
    await this.publisher.waitForConfirms();
  }

  close() {
    this.#stop();
    return Promise.allSettled(this.#connections.map((connection) => connection.close()));
  }

  #stop() {
    this.#isOpen = false;
    this.#timers.forEach(clearInterval);
  }

  async #declare() {
    const channel = this.publisher;
    await channel.assertExchange("orders", "topic");
    await channel.assertExchange("notifications", "fanout");
    await channel.assertExchange("documents", "headers");

    const toQueue = (name) => ({ "x-dead-letter-exchange": "", "x-dead-letter-routing-key": name });
    const queues = {
      billing: QUORUM,
      packing: QUORUM,
      audit: { "x-queue-type": "stream", "x-max-age": "7D" },
      mailer: toQueue("mailer.dlq"),
      "mailer.dlq": {},
      "reminders.delay": { "x-message-ttl": 300_000, "x-dead-letter-exchange": "notifications" },
      reminders: {},
      webhooks: toQueue("webhooks.retry"),
      "webhooks.retry": { "x-message-ttl": 2_000, ...toQueue("webhooks") },
      printer: {},
      prices: {},
    };
    for (const [name, settings] of Object.entries(queues)) await channel.assertQueue(name, { arguments: settings });

    await channel.bindQueue("billing", "orders", "order.paid");
    await channel.bindQueue("packing", "orders", "order.paid");
    await channel.bindQueue("audit", "orders", "#");
    await channel.bindQueue("mailer", "amq.topic", "email.*");
    await channel.bindQueue("reminders", "notifications", "");
    await channel.bindQueue("printer", "documents", "", { format: "pdf" });
  }

  /** Starts all consumers except that of billing. */
  async #startConsumers() {
    const ackIf = (works) => (channel, message) => (works(message) ? channel.ack(message) : channel.reject(message, false));

    for (const queue of ["packing", "reminders", "printer"]) await this.consume(queue);
    await this.consume("audit", undefined, { arguments: { "x-stream-offset": "first" } });
    await this.consume("mailer", ackIf(({ properties }) => !properties.headers?.template));
    // Every tenth webhook needs a second attempt.
    await this.consume("webhooks", ackIf(({ fields, properties }) => fields.deliveryTag % 10 !== 0 || properties.headers?.["x-death"]));
    await this.consume("prices", (channel, message) => {
      channel.sendToQueue(message.properties.replyTo, Buffer.from("9.90"));
      channel.ack(message);
    });

    this.caller = await this.channel("storefront");
    await this.caller.consume(REPLY_TO, () => {}, { noAck: true });
  }
}
