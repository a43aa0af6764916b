// Keeps a page up to date. The node sends the whole page once per second, and this script applies the differences.
// Every page also works without it.
"use strict";

// A node that sends nothing for this long counts as gone. Loading a page can take it two seconds.
const SILENCE_MS_MAX = 5000;

// Updates leave these elements alone.
const BROWSER_OWNED_IDS = ["notices", "updates"];

const eventsUrl = document.body.dataset.events;
const refreshLink = document.querySelector("#updates a");
let source = null;
let watchdog = null;
let isPaused = false;

// The state that the user has changed belongs to the browser. Hidden fields belong to the node.
function mayUpdateAttribute(name, element) {
  return name === "value" ? element.type === "hidden" : !["open", "checked", "selected"].includes(name);
}

// Makes `node` equal to `wanted`. It stays in the document, so it keeps its typed text and its scroll position.
function patch(node, wanted) {
  if (BROWSER_OWNED_IDS.includes(idOf(node)) || node.isEqualNode(wanted)) return;

  if (node instanceof Element) {
    patchAttributes(node, wanted);
    patchChildren(node, wanted);
  } else {
    node.data = wanted.data;
  }
}

function patchAttributes(element, wanted) {
  for (const name of [...element.getAttributeNames(), ...wanted.getAttributeNames()]) {
    const value = wanted.getAttribute(name);
    if (value === element.getAttribute(name) || !mayUpdateAttribute(name, wanted)) continue;

    if (value === null) {
      element.removeAttribute(name);
    } else {
      element.setAttribute(name, value);
    }
  }
}

// Each wanted child reuses the first present child with the same key.
function patchChildren(parent, wantedParent) {
  const unused = groupByKey(parent.childNodes);
  const pairs = [...wantedParent.childNodes].map((wanted) => ({ wanted, node: unused.get(keyOf(wanted))?.shift() ?? wanted }));

  for (const node of [...unused.values()].flat()) node.remove();

  pairs.forEach(({ node, wanted }, index) => {
    const present = parent.childNodes[index] ?? null;
    if (node !== present) parent.insertBefore(node, present);
    patch(node, wanted);
  });
}

function groupByKey(nodes) {
  const groups = new Map();
  for (const node of nodes) {
    const key = keyOf(node);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(node);
  }
  return groups;
}

// The value is part of the key, so that a tick never moves to the checkbox of another message.
function keyOf(node) {
  const value = node.type === "checkbox" ? node.value : "";
  return [node.nodeName, idOf(node), node.getAttribute?.("name"), value].join();
}

// In a form, the property `id` can be a field with that name.
function idOf(node) {
  return node.getAttribute?.("id");
}

function show(html) {
  const page = new DOMParser().parseFromString(html, "text/html");
  const focused = document.activeElement;

  document.title = page.title;
  patchChildren(document.body, page.body);

  // An element loses the focus when it moves.
  if (document.activeElement !== focused) focused?.focus({ preventScroll: true });
  if (!page.body.dataset.events) stopUpdates();
}

// A failure has been replaced by a page that does not update, such as the result of a search.
function stopUpdates() {
  isPaused = true;
  update();
  document.getElementById("updates").replaceChildren(refreshLink);
}

function showNodeGone(isGone) {
  const notice = document.getElementById("gone");
  if (isGone && notice.hidden) {
    notice.querySelector("time").textContent = document.getElementById("clock").textContent;
  }
  notice.hidden = !isGone;
}

// Reconnects if the node stays silent. This also covers a connection that hangs instead of failing.
function restartWatchdog() {
  clearTimeout(watchdog);
  watchdog = setTimeout(() => {
    showNodeGone(true);
    update();
  }, SILENCE_MS_MAX);
}

// Closes the event stream, and opens a new one unless the page is paused or hidden.
function update() {
  source?.close();
  clearTimeout(watchdog);
  if (isPaused || document.hidden) return;
  source = new EventSource(eventsUrl);
  source.onmessage = (event) => {
    showNodeGone(false);
    restartWatchdog();
    show(event.data);
  };
  source.onerror = () => showNodeGone(true);
  source.addEventListener("signed-out", () => location.reload());
  restartWatchdog();
}

function replaceRefreshWithPause() {
  const button = document.createElement("button");
  button.className = "plain";
  button.textContent = "Pause updates";
  button.onclick = () => {
    isPaused = !isPaused;
    button.textContent = isPaused ? "Resume updates" : "Pause updates";
    update();
  };
  document.getElementById("updates").replaceChildren(button);
}

if (eventsUrl) {
  replaceRefreshWithPause();
  document.addEventListener("visibilitychange", update);
  // An update would give the form a new token, and the second click of a double click would then count as another action.
  addEventListener("submit", () => {
    source?.close();
    clearTimeout(watchdog);
  });
  // Leaving the page aborts the stream, which must not look like a lost node.
  addEventListener("beforeunload", () => source && (source.onerror = null));
  update();
}
