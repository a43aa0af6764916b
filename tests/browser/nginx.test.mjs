// The dashboard behind nginx, below a path.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { test } from "node:test";
import { freePorts } from "./support/cluster.mjs";
import { eventually } from "./support/eventually.mjs";
import { createTopic, startQuietSuite } from "./support/suite.mjs";

const PATH = "/ops/quorate";
const origin = `http://127.0.0.1:${(await freePorts()).dashboard}`;
const { cluster, newTab } = await startQuietSuite({ size: 1, options: [`--advertise-dashboard=${origin}${PATH}`] });
const shop = await cluster.vhost("shop");

/** Starts nginx with its default settings for a proxy. Every other path is not found. */
async function startNginx(t, upstream) {
  const directories = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${cluster.file(kind)};`);
  const config = `
    daemon off; master_process off; pid ${cluster.file("nginx.pid")};
    events {}
    http {
      access_log off; ${directories.join(" ")}
      server {
        listen ${new URL(origin).host};
        location / { return 404; }
        location ${PATH}/ { proxy_pass ${upstream}; }
      }
    }`;
  const env = { PATH: `${process.env.PATH}:/usr/sbin` };
  const nginx = spawn("nginx", ["-e", cluster.file("nginx.log"), "-c", cluster.write("nginx.conf", config)], { env, stdio: "ignore" });
  cluster.children.push(nginx);
  t.after(() => new Promise((resolve) => nginx.once("exit", resolve).kill("SIGKILL")));
  await eventually(() => fetch(origin));
}

for (const [name, ending] of Object.entries({ keeps: "", strips: "/" })) {
  test(`nginx that ${name} the path serves the sign-in, every link, updates and forms`, async (t) => {
    await createTopic(shop, name, name);
    const tab = await newTab(t, shop, { node: { cluster, url: origin + PATH }, user: null });
    await startNginx(t, cluster.nodes[0].url + ending);
    tab.expectOutage();

    await tab.open(`/topic?name=${name}`, { heading: /^Sign in$/ });
    await tab.fill({ User: "admin", Password: cluster.password });
    await tab.press("Sign in");
    assert.equal(tab.page.url(), tab.url(`/topic?name=${name}`));
    await tab.nextUpdate();

    await tab.press("Publish a test message");
    await tab.fill({ Payload: "a book" });
    await tab.press("Publish");
    await tab.notice(/stored at offset 0/);

    // Follows one link to each page, and checks that no reference leaves the path.
    const pages = new Map([["/", tab.url("/")]]);
    for (const url of pages.values()) {
      const html = await (await tab.page.request.get(url)).text();
      for (const [, attribute, reference] of html.matchAll(/ ([\w-]+)="(\/[^"]*)"/g).filter(([, attribute]) => attribute !== "value")) {
        assert.ok(reference.startsWith(`${PATH}/`), `${url} has ${attribute}="${reference}"`);
        const target = new URL(reference.replaceAll(/&(amp|#38);/g, "&"), origin);
        if (attribute === "href") pages.getOrInsert(target.pathname, target.href);
      }
    }
    assert.ok(pages.size > 25, `${[...pages.keys()]}`);

    await tab.press("Sign out");
    assert.equal(await tab.text("h1"), "Sign in");
  });
}
