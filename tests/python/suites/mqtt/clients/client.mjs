// The client of test_failover.py in MQTT.js, in headless Chromium over WebSocket. Usage: client.mjs PASSWORD HOST:PORT...

import { fileURLToPath } from "node:url";
import { launchBrowser } from "../../../../browser/support/browser.mjs";

const [password, ...addresses] = process.argv.slice(2);
const servers = addresses.map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) }));

// Playwright closes the browser on SIGTERM.
const page = await (await launchBrowser()).newPage();
page.on("pageerror", console.error);
await page.exposeFunction("report", console.log);
await page.addScriptTag({ path: fileURLToPath(new URL("../../../../browser/node_modules/mqtt/dist/mqtt.min.js", import.meta.url)) });

await page.evaluate(
  async (options) => {
    const session = { clientId: "mqtt-js", clean: false, resubscribe: false, properties: { sessionExpiryInterval: 3600 } };
    const client = await mqtt.connectAsync({ protocol: "ws", protocolVersion: 5, username: "admin", ...session, ...options });
    client.on("error", () => {});
    client.on("message", (_, payload) => report(`received ${payload}`));
    await client.subscribeAsync("failover/browser", { qos: 1 });

    for (let number = 0; ; number++) {
      await client.publishAsync("failover/browser", `${number}`, { qos: 1 });
      await report(`confirmed ${number}`);
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  },
  { password, servers },
).catch(console.error);
