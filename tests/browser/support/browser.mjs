// Drives the dashboard in headless Chromium, and checks each page for errors and accessibility.

import assert from "node:assert/strict";
import fs from "node:fs";
import { createRequire } from "node:module";
import path from "node:path";
import { chromium } from "playwright-core";
import { DEADLINE_MS, eventually } from "./eventually.mjs";

const DESKTOP = { viewport: { width: 1280, height: 800 }, colorScheme: "light", javaScriptEnabled: true };

/** The ways in which the dashboard is looked at, as options for a browser context. */
export const VARIANTS = {
  light: DESKTOP,
  dark: { ...DESKTOP, colorScheme: "dark" },
  narrow: { ...DESKTOP, viewport: { width: 360, height: 740 } },
  noscript: { ...DESKTOP, javaScriptEnabled: false },
};

const AXE = fs.readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const AXE_TAGS = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"];

/** What Chromium logs when an event stream fails because its node is down, is starting, or has no leader. */
const STREAM_UNAVAILABLE = /\/events\?.*(net::ERR_|responded with a status of 503)/;

export function launchBrowser() {
  const onPath = (name) => process.env.PATH.split(path.delimiter).map((directory) => path.join(directory, name));
  // The headless shell loads a page with a third of the processor time of the full browser.
  const executablePath = process.env.CHROMIUM ?? ["chromium-headless-shell", "chromium"].flatMap(onPath).find(fs.existsSync);
  assert.ok(executablePath, "chromium is not on the PATH, and CHROMIUM is not set");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/** One tab, which shows one virtual host on the dashboard of one node. */
export class Tab {
  /** Console errors, which include violations of the content security policy, and exceptions and pop-ups of scripts. */
  errors = [];
  #expectsOutage = false;

  static async create(context, { node, vhost, variant }) {
    context.setDefaultTimeout(DEADLINE_MS);
    const tab = Object.assign(new Tab(), { page: await context.newPage(), node, vhost, variant });
    tab.#collectErrors();
    return tab;
  }

  /** Signs in without loading a page. */
  async signIn(user, password = this.node.cluster.password) {
    const [request, url] = [this.page.request, `${this.node.url}/sign-in`];
    // A new user or password can take a moment to reach this node.
    await eventually(async () => {
      const form = { token: formToken(await (await request.get(url)).text()), user, password };
      assert.equal((await request.post(url, { form, maxRedirects: 0 })).status(), 303);
    });
  }

  url(pathAndQuery) {
    const url = new URL(this.node.url + pathAndQuery);
    if (this.vhost) url.searchParams.set("vhost", this.vhost);
    return url.href;
  }

  /**
   * Opens a page. If it lacks the expected status or heading, opens it again: a node can show a state that is a second
   * older than the test's last command.
   */
  async open(pathAndQuery, { status = 200, heading = /./ } = {}) {
    await eventually(async () => {
      await this.#checkStatus(await this.page.goto(this.url(pathAndQuery)), status);
      assert.match(await this.text("h1"), heading);
    });
    await this.#checkWidth();
  }

  /** Clicks a button or a link, and waits for the next page. */
  async press(name, { status = 200, within = "body" } = {}) {
    const [scope, options] = [this.page.locator(within), { name, exact: true }];
    const control = scope.getByRole("button", options).or(scope.getByRole("link", options));
    const [response] = await Promise.all([this.page.waitForNavigation(), control.click()]);
    await this.#checkStatus(response, status);
    await this.#checkWidth();
  }

  /** Fills in fields by their labels. */
  async fill(values) {
    for (const [label, value] of Object.entries(values)) {
      const field = this.page.getByLabel(label, { exact: true });
      if (await field.isHidden()) await this.page.getByText("More settings").click();
      const isChoice = await field.evaluate((element) => element.tagName === "SELECT");
      await (isChoice ? field.selectOption(value) : field.fill(value));
    }
  }

  /** Types the name that a dangerous action asks for, and presses its button. */
  async confirm(name, button, options) {
    await this.page.getByLabel("To confirm, type").fill(name);
    await this.press(button, { within: "form.confirm", ...options });
  }

  /** The request that the dialog's button would send. If the dialog asks for a name, this types it. */
  async form() {
    const name = await this.text("label[for=confirm] strong");
    if (name) await this.page.getByLabel("To confirm, type").fill(name);
    const read = (form) => ({ target: form.getAttribute("action"), fields: Object.fromEntries(new FormData(form)) });
    return this.page.locator("form.confirm").evaluate(read);
  }

  /** Sends a form again, as a reload or a proxy does. Returns the response, without following its redirect. */
  post({ target, fields }, node = this.node) {
    return this.page.request.post(node.url + target, { form: fields, maxRedirects: 0 });
  }

  async text(selector) {
    return (await this.page.locator(selector).allTextContents()).join("\n");
  }

  /** Asserts the text of the notice or error at the top of the page. */
  async notice(pattern) {
    assert.match(await this.text(".notice:visible"), pattern);
  }

  /** Waits until an element has a text. With JavaScript the page must update itself. Without, this reloads it. */
  async waitFor(selector, pattern) {
    await eventually(async () => {
      if (!this.variant.javaScriptEnabled) await this.page.reload();
      assert.match(await this.text(selector), pattern);
    });
  }

  /** Waits for an update from the node. */
  async nextUpdate() {
    const before = await this.text("#clock");
    await eventually(async () => assert.notEqual(await this.text("#clock"), before));
  }

  /** Call this before a node is killed. From then on, it is not an error if the page must reopen its event stream. */
  expectOutage() {
    this.#expectsOutage = true;
  }

  /** Checks the page with axe, which needs JavaScript, and checks its width. */
  async audit() {
    await this.#checkWidth();
    if (!this.variant.javaScriptEnabled) return;
    if (!(await this.page.evaluate(() => "axe" in window))) await this.page.evaluate(AXE + ";undefined");
    const violations = await this.page.evaluate(async (runOnly) => {
      const { violations } = await axe.run({ runOnly, resultTypes: ["violations"], preload: false });
      return violations.flatMap((rule) => rule.nodes.map((node) => `${rule.id} at ${node.target}: ${node.failureSummary}`));
    }, AXE_TAGS);
    this.errors.push(...violations.map((violation) => `${this.page.url()}: ${violation}`));
  }

  async #checkStatus(response, status) {
    if (response.status() !== status) {
      assert.fail(`${response.url()} has status ${response.status()}, not ${status}:\n${await this.page.innerText("body")}`);
    }
  }

  async #checkWidth() {
    const overflow = await this.page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    if (overflow > 0) this.errors.push(`${this.page.url()}: the page is ${overflow} px wider than the window`);
  }

  #collectErrors() {
    // Chromium also logs the status of a page that reports a refusal. `open` and `press` check that status.
    const pages = new Set();
    this.page.on("request", (request) => request.isNavigationRequest() && pages.add(request.url()));
    this.page.on("console", (message) => {
      const line = `${message.location().url}: ${message.text()}`;
      const isStatusOfPage = message.text().includes("responded with a status") && pages.has(message.location().url);
      const isExpectedOutage = this.#expectsOutage && STREAM_UNAVAILABLE.test(line);
      if (message.type() === "error" && !isStatusOfPage && !isExpectedOutage) this.errors.push(line);
    });
    this.page.on("pageerror", (error) => this.errors.push(`${this.page.url()}: ${error.stack}`));
    this.page.on("dialog", (dialog) => {
      this.errors.push(`${this.page.url()}: a script opened a pop-up`);
      dialog.dismiss();
    });
  }
}

/** The token in the forms of a page. */
export function formToken(html) {
  return html.match(/name="token" value="([^"]+)"/)[1];
}
