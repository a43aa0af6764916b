// The cluster and the browser that the tests of one file share.

import assert from "node:assert/strict";
import { after } from "node:test";
import { Tab, VARIANTS, launchBrowser } from "./browser.mjs";
import { Cluster } from "./cluster.mjs";

/** Like `startQuietSuite`, with steady traffic in the virtual host `traffic`. */
export async function startSuite() {
  const suite = await startQuietSuite();
  const { cluster } = suite;
  const traffic = await cluster.vhost("traffic");
  await createTopic(traffic, "clicks", "counter");
  traffic.start("consume counter --timeout 1h");
  traffic.startPublisher("clicks", 10, (number) => `click ${number}`);
  return { ...suite, traffic };
}

/** Starts a cluster with the options of `Cluster.start`, and a browser. Both stop after the file's last test. */
export async function startQuietSuite(options) {
  const [cluster, browser] = await Promise.all([Cluster.start(options), launchBrowser()]);
  after(() => Promise.all([browser.close(), cluster.stop()]));

  /**
   * Opens a tab with its own cookies for the test `t`, on the virtual host of `cli`. The test fails if the tab has collected
   * errors by its end. With `user: null`, the tab is not signed in.
   */
  async function newTab(t, cli, { variant = VARIANTS.light, user = "admin", node = cluster.nodes[0] } = {}) {
    const context = await browser.newContext(variant);
    const tab = await Tab.create(context, { node, vhost: cli.vhost, variant });
    t.after(async () => {
      const errors = [...tab.errors];
      await context.close();
      assert.deepEqual(errors, []);
    });
    if (user) await tab.signIn(user);
    return tab;
  }

  return { cluster, newTab };
}

/** Creates a topic that retains its messages, and queues of it. Each name can be followed by options. */
export async function createTopic(cli, topic, ...queues) {
  await cli.run(`topic create ${topic} --retention-age 1h`);
  for (const queue of queues) await cli.run(`queue create ${queue}`, topic.split(" ")[0]);
}

/** Such as ["old 1", "old 2"]. */
export function numbered(prefix, count) {
  return Array.from({ length: count }, (_, index) => `${prefix} ${index + 1}`);
}
