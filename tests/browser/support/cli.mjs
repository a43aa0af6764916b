// Runs `quorate` commands against a cluster. Tests use them to prepare data, and to check what the dashboard has done.

import { execFile, execFileSync, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import fs from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { DEADLINE_MS } from "./eventually.mjs";

export const BINARY = path.resolve(process.env.QUORATE_BIN ?? fileURLToPath(new URL("../../../target/debug/quorate", import.meta.url)));

/** This process's environment, without the developer's own settings for Quorate. */
export const ENVIRONMENT = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("QUORATE_")));

/** In all methods, `words` is split at spaces, and further arguments are passed as they are. */
export class Cli {
  constructor(cluster, variables) {
    this.cluster = cluster;
    this.environment = { ...ENVIRONMENT, QUORATE_OUTPUT: "json", QUORATE_TIMEOUT: `${DEADLINE_MS}ms`, ...variables };
    this.vhost = variables.QUORATE_VHOST;
  }

  /** The same command line with other environment variables. */
  with(variables) {
    return new Cli(this.cluster, { ...this.environment, ...variables });
  }

  /** The same command line as another user, who has the cluster's password. */
  as(user) {
    return this.with({ QUORATE_TOKEN_FILE: undefined, QUORATE_USER: user, QUORATE_PASSWORD_FILE: this.cluster.file("password") });
  }

  /** Runs a command, and returns the JSON objects that it prints. */
  run(words, ...rest) {
    return this.#execute(BINARY, [...words.split(" "), ...rest]);
  }

  /** Runs a command, and returns what it prints for a person. */
  text(words) {
    return this.#capture(BINARY, [...words.split(" "), "--output=text"]);
  }

  /** Runs a command line in bash, as if an operator had pasted it. */
  paste(commandLine) {
    return this.#execute("bash", ["-ec", `quorate() { "$0" "$@"; }\n${commandLine}`, BINARY]);
  }

  /** Publishes one message per payload. */
  publish(words, ...payloads) {
    return this.#execute(BINARY, ["publish", ...words.split(" ")], payloads.join("\n") + "\n");
  }

  /** Settles `count` messages, and returns their payloads. Waits for messages that have not arrived yet. */
  async consume(words, count) {
    return (await this.run(`consume ${words} --count ${count}`)).map((message) => message.payload);
  }

  /** The payloads of a queue's unsettled messages, including every change that has been confirmed. */
  async peek(words) {
    return (await this.run(`queue peek ${words} --linearizable --limit 1000`)).map((message) => message.payload);
  }

  async queue(name) {
    return (await this.run(`queue describe ${name}`))[0];
  }

  async counters(queue) {
    return (await this.queue(queue)).stats.counters;
  }

  async topic(name) {
    return (await this.run(`topic describe ${name}`))[0];
  }

  /** Starts a command that runs until the cluster stops. */
  start(words, output = "ignore") {
    const child = spawn(BINARY, words.split(" "), { env: this.environment, stdio: ["pipe", output, "ignore"] });
    child.stdin.on("error", () => {});
    this.cluster.children.push(child);
    return child;
  }

  /** Publishes `payload(number)` about `perSecond` times each second, until the cluster stops. */
  startPublisher(words, perSecond, payload) {
    const child = this.start(`publish ${words} --timeout 1h`);
    const started = performance.now();
    let sent = 0;
    const timer = setInterval(() => {
      while (sent < ((performance.now() - started) / 1_000) * perSecond) child.stdin.write(payload(sent++) + "\n");
    }, 200);
    child.once("exit", () => clearInterval(timer));
  }

  /** Starts a consumer that stays connected but settles nothing: it prints into a pipe that is full. */
  startStuckConsumer(words) {
    const pipe = this.cluster.file(`pipe-${randomUUID()}`);
    execFileSync("mkfifo", [pipe]);
    const filler = fs.openSync(pipe, fs.constants.O_RDWR | fs.constants.O_NONBLOCK);
    try {
      for (;;) fs.writeSync(filler, Buffer.alloc(4_096));
    } catch (error) {
      if (error.code !== "EAGAIN") throw error;
    }
    return this.start(`consume ${words} --timeout 1h`, fs.openSync(pipe, "w"));
  }

  async #execute(program, args, input) {
    const lines = (await this.#capture(program, args, input)).split("\n");
    return lines.filter(Boolean).flatMap((line) => JSON.parse(line));
  }

  async #capture(program, args, input) {
    const options = { env: this.environment, cwd: this.cluster.directory, timeout: DEADLINE_MS, killSignal: "SIGKILL", maxBuffer: Infinity };
    const running = promisify(execFile)(program, args, options);
    running.child.stdin.on("error", () => {}).end(input);
    return (await running).stdout;
  }
}
