// Starts real `quorate serve` processes with authentication, on free loopback ports.

import mqtt from "mqtt";
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomInt, randomUUID } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import os from "node:os";
import path from "node:path";
import { BINARY, Cli, ENVIRONMENT } from "./cli.mjs";
import { eventually } from "./eventually.mjs";

export class Cluster {
  directory = fs.mkdtempSync(path.join(os.tmpdir(), "quorate-browser-"));
  /** The password of `admin`, and of the users that `addUser` creates. */
  password = randomUUID();
  nodes = [];
  /** The command line, as an administrator. */
  cli;
  /** Commands that run in the background. */
  children = [];

  /** Starts `size` nodes, with further `options` of `serve`. With `tls`, their client ports and dashboards use TLS and accept certificates. */
  static async start({ size = 3, tls = false, options = [] } = {}) {
    const cluster = Object.assign(new Cluster(), { options });
    process.on("exit", () => cluster.#cleanUp());
    cluster.#createCredentials();
    for (let id = 1; id <= size; id++) cluster.nodes.push(new Node(cluster, id, await freePorts(), tls));
    cluster.nodes.forEach((node) => node.start());
    await Promise.all(cluster.nodes.map((node) => node.ready()));
    // A token saves the password hash that each command would otherwise cost.
    cluster.cli = new Cli(cluster, {
      QUORATE_NODES: cluster.nodes.map((node) => node.address("client")).join(),
      QUORATE_TOKEN_FILE: cluster.write("ops.token", cluster.token("ops", "admin")),
      ...(tls && { QUORATE_CA: cluster.file("ca.crt") }),
    });
    await eventually(async () => assert.match(JSON.stringify(await cluster.cli.run("user list")), /"admin"/));
    return cluster;
  }

  file(name) {
    return path.join(this.directory, name);
  }

  /** Writes a file into the cluster's directory, and returns its path. */
  write(name, content) {
    fs.writeFileSync(this.file(name), content, { mode: 0o600 });
    return this.file(name);
  }

  /** Creates a virtual host, and returns the command line for it. */
  async vhost(name) {
    await this.cli.run(`vhost add ${name}`);
    await this.balanceLeaders();
    return this.cli.with({ QUORATE_VHOST: name });
  }

  /** Otherwise the nodes move the leader of a new virtual host some seconds later. A page can show that, and a link restarts its count. */
  async balanceLeaders() {
    await eventually(async () => {
      for (const { replicas } of (await this.status()).groups) {
        assert.equal(replicas.filter(({ role }) => role === "leader" || role === "follower").length, this.nodes.length);
      }
      assert.deepEqual((await this.cli.run("cluster rebalance"))[0].leaders, []);
    });
  }

  /** Connects an MQTT client of `admin` to a virtual host. Its session never expires. */
  connectMqtt(vhost, clientId, options = {}) {
    const login = { username: `${vhost}:admin`, password: this.password };
    return mqtt.connectAsync(`mqtt://${this.nodes[0].address("mqtt")}`, { ...login, clientId, clean: false, reconnectPeriod: 0, ...options });
  }

  async addUser(name, role) {
    await this.cli.run(`user add ${name} --role ${role} --new-password-file`, this.file("password"));
  }

  token(user, role) {
    const options = `--key-file issuer.pem --issuer tests --audience quorate --valid 30d --subject ${user} --role ${role}`;
    return this.#run(BINARY, `token create ${options}`).trim();
  }

  /** Writes NAME.crt and NAME.key, signed by `ca` for nodes or by `users-ca`. Without a signer, creates an authority. */
  issueCertificate(name, signer) {
    const key = `-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ${name}.key`;
    const signed = `-CA ${signer}.crt -CAkey ${signer}.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1`;
    this.#run("openssl", `req -x509 -days 365 -subj /CN=${name} ${key} -out ${name}.crt ${signer ? signed : ""}`);
  }

  /** Waits until the cluster has no serious problem. A group has no leader for a moment whenever the nodes move it. */
  async status() {
    return (await eventually(() => this.cli.run("cluster status")))[0];
  }

  async groupOf(vhost) {
    return (await this.status()).groups.find((group) => group.vhost === vhost);
  }

  async stop() {
    this.children.forEach((child) => child.kill("SIGKILL"));
    await Promise.all(this.nodes.map((node) => node.kill()));
  }

  #createCredentials() {
    this.write("password", this.password);
    fs.mkdirSync(this.file("secrets"));
    this.issueCertificate("ca");
    this.issueCertificate("users-ca");
    this.issueCertificate("node", "ca");
    this.#run(BINARY, "token keys --key-file issuer.pem --jwks-file jwks.json");
  }

  #run(program, words) {
    return execFileSync(program, words.trim().split(" "), { cwd: this.directory, env: ENVIRONMENT, encoding: "utf8", stdio: "pipe" });
  }

  #cleanUp() {
    [...this.children, ...this.nodes.map((node) => node.process)].forEach((child) => child?.kill("SIGKILL"));
    if (process.exitCode) console.error(`The logs of the nodes are in ${this.directory}`);
    else fs.rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
  }
}

class Node {
  process = null;

  constructor(cluster, id, ports, tls) {
    Object.assign(this, { cluster, id, ports, tls });
    /** The URL of the node's dashboard. */
    this.url = `${tls ? "https" : "http"}://${this.address("dashboard")}`;
    this.logFile = cluster.file(`node-${id}.log`);
  }

  address(port) {
    return `127.0.0.1:${this.ports[port]}`;
  }

  /** Starts the node unless it runs. It exits by itself if this process dies. */
  start() {
    const peers = this.cluster.nodes.map((node) => `${node.id}=${node.address("peer")}`);
    const words = [
      `serve --node=${this.id} --data-dir=node-${this.id} --peers=${peers} --zone=zone-${"abc"[this.id - 1]}`,
      "--exit-with-parent --worker-threads=1 --log-format=json",
      "--amqp-allow-plaintext --mqtt-allow-plaintext",
      "--auth --auth-admin-password-file=password",
      "--auth-jwks-file=jwks.json --auth-jwt-issuer=tests --auth-jwt-audience=quorate",
      ...Object.keys(this.ports).map((port) => `--listen-${port}=${this.address(port)}`),
      "--tls-peer-ca=ca.crt --tls-peer-cert=node.crt --tls-peer-key=node.key",
      ...(this.tls ? ["--tls-client-ca=users-ca.crt --tls-client-cert=node.crt --tls-client-key=node.key"] : []),
      ...this.cluster.options,
    ];
    const log = fs.openSync(this.logFile, "a");
    this.process ??= spawn(BINARY, words.join(" ").split(" "), { cwd: this.cluster.directory, env: ENVIRONMENT, stdio: ["pipe", log, log] });
    fs.closeSync(log);
  }

  async ready() {
    const check = async () => assert.equal((await fetch(`http://${this.address("http")}/readyz`)).status, 200);
    await eventually(check).catch(() => assert.fail(`node ${this.id} is not ready:\n${this.log().slice(-2_000)}`));
  }

  /** Does `kill -9`. */
  async kill() {
    const child = this.process;
    this.process = null;
    if (child?.kill("SIGKILL")) await once(child, "exit");
  }

  log() {
    return fs.readFileSync(this.logFile, "utf8");
  }

  /** The user and the object of each entry in the audit log that says that an action was done. */
  audited(act) {
    const entries = this.log().split("\n").filter((line) => line.includes('"target":"audit"')).map((line) => JSON.parse(line));
    return entries.filter((entry) => entry.act === act && entry.message === "done").map(({ user, on }) => ({ user, on }));
  }
}

const PORT_NAMES = ["client", "peer", "http", "dashboard", "amqp", "mqtt"];
const PORTS_PER_BLOCK = 10;

/** Reserves a block of ports. This process keeps listening on the first, so that no other test takes the block while its node is down. */
export async function freePorts() {
  for (;;) {
    // Below the range of outgoing connections, and below the ports of the protocol tests, which may run at the same time.
    // Browsers refuse port 10,080.
    const first = randomInt(1_100, 2_000) * PORTS_PER_BLOCK;
    const reservation = await listen(first);
    if (!reservation) continue;
    reservation.unref();

    const ports = Object.fromEntries(PORT_NAMES.map((name, index) => [name, first + 1 + index]));
    if ((await Promise.all(Object.values(ports).map(isFree))).every(Boolean)) return ports;
  }
}

async function isFree(port) {
  const server = await listen(port);
  if (server) await once(server.close(), "close");
  return server !== null;
}

/** Returns null if the port is taken. */
function listen(port) {
  return new Promise((resolve) => {
    const server = net.createServer().once("error", () => resolve(null));
    server.listen(port, "127.0.0.1", () => resolve(server));
  });
}
