// Opens a page in headless Chromium, and prints the rows of its table whenever they change.

import { setTimeout as sleep } from "node:timers/promises";
import { launchBrowser } from "../../../browser/support/browser.mjs";

const POLL_INTERVAL_MS = 50;

const browser = await launchBrowser();
const page = await browser.newPage();
page.on("pageerror", console.error);
await page.goto(process.argv[2]);

// Playwright closes the browser on SIGTERM.
for (let printed = ""; browser.isConnected(); await sleep(POLL_INTERVAL_MS)) {
  const rows = await page.locator("tbody tr").allInnerTexts();
  const text = rows.map((row) => row.replace(/\s+/g, " ")).join(", ");

  if (text !== printed) console.log((printed = text));
}
