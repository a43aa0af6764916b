// Keeps a page up to date. The node sends the whole page once per second, and this script applies the differences.
// Every page also works without it.
"use strict";

// A node that sends nothing for this long counts as gone. Loading a page can take it two seconds.
const SILENCE_MS_MAX = 5000;

const eventsUrl = document.body.dataset.events;
const refreshLink = document.querySelector("#updates a");
let source = null;
let watchdog = null;
let isPaused = false;

// The state that the user has changed belongs to the browser. Hidden fields belong to the node.
function mayUpdateAttribute(name, element) {
  return name === "value" ? element.type === "hidden" : !["open", "checked", "selected"].includes(name);
}

function show(html) {
  const page = new DOMParser().parseFromString(html, "text/html");
  document.title = page.title;
  Idiomorph.morph(document.body, [...page.body.childNodes], {
    morphStyle: "innerHTML",
    ignoreActiveValue: true,
    callbacks: {
      beforeNodeMorphed: (node) => !["notices", "updates"].includes(node.id),
      beforeAttributeUpdated: mayUpdateAttribute,
    },
  });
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
  // Leaving the page aborts the stream, which must not look like a lost node.
  addEventListener("beforeunload", () => source && (source.onerror = null));
  update();
}
