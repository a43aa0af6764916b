// A reverse proxy in front of the dashboard.

import { once } from "node:events";
import http from "node:http";
import { after } from "node:test";

/** Serves each request with `handle(request, response)`, until the current test or file ends. The result takes the place of a node in a tab. */
export async function startProxy(cluster, handle) {
  const server = http.createServer(handle);
  await once(server.listen(0, "127.0.0.1"), "listening");
  after(() => server.close().closeAllConnections());
  return { cluster, url: `http://127.0.0.1:${server.address().port}` };
}

/** Sends a request to a node, and replaces its Host header as nginx does. `onAnswer` can keep the answer from the browser. */
export function forward(node, request, response, onAnswer = (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers))) {
  const url = new URL(request.url, node.url);
  // Over plain HTTP, a browser sends these headers only to loopback addresses.
  const headers = Object.fromEntries(Object.entries(request.headers).filter(([name]) => !name.startsWith("sec-fetch")));
  const forwarded = http.request(url, { method: request.method, headers: { ...headers, host: url.host }, agent: false }, onAnswer);

  forwarded.on("error", () => response.destroy());
  response.on("close", () => forwarded.destroy());
  request.pipe(forwarded);
}
