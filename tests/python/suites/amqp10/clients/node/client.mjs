// Sends one message with rhea, receives it, and prints its body and the outcome. The arguments are a URL and an address.

import { once } from "node:events";
import rhea from "rhea";

const [url, address] = process.argv.slice(2);
const { hostname, port, username, password } = new URL(url);
const connection = rhea.connect({ host: hostname, port, username, password, reconnect: false });

const sender = connection.open_sender(address);
await once(sender, "sendable");
sender.send({ durable: true, body: { greeting: "hello" } });
await once(sender, "accepted");
console.log("accepted");

const [{ message, delivery }] = await once(connection.open_receiver({ source: address, autoaccept: false }), "message");
console.log("received", message.body.greeting);
delivery.accept();

connection.close();
await once(connection, "connection_close");
