// Connects the server's feed and the URL to the parts of the dashboard.

import { drawBanner, drawProblems, drawSummary, warning } from "./banner.js";
import { Details } from "./details.js";
import { $ } from "./elements.js";
import { rememberFocus } from "./focus.js";
import { Lists, TITLES } from "./lists.js";
import { Nodes } from "./nodes.js";
import { select } from "./search.js";
import { Services } from "./services.js";
import { Swarm } from "./swarm.js";
import { WhatIf } from "./whatif.js";

const RECONNECT_MS = 10000;

const swarm = new Swarm();
const lists = new Lists();
const details = new Details(swarm, highlight);
const services = new Services(swarm, (id) =>
  (document.body.dataset.service === id ? details.close() : details.open("service", id)));
const nodes = new Nodes(swarm, {
  chooseTask: (id) => details.open("task", id),
  chooseNode: (id) => details.open("node", id),
  suppose: () => whatIf.ask(),
});
const whatIf = new WhatIf(swarm, nodes);

/** Highlights the tasks of a service, or of none. */
function highlight(id) {
  document.body.dataset.service = id;
  $("map").classList.toggle("chosen", Boolean(id));
  services.draw();
  nodes.mark(id);
}

function applySearch() {
  if (!swarm.status) return;
  const shown = select(swarm, $("search").value, $("filter").value);
  services.shown = shown?.service ?? null;
  services.arrange();
  nodes.restrict(shown);
}

let drawnFor = ""; // the status for which everything was last drawn

/** Draws the problems, and everything else if the leader or the staleness of the state has changed. */
function drawStatus(isForced = false) {
  drawBanner(swarm);
  drawProblems(swarm);
  drawSummary(swarm);
  const status = JSON.stringify([warning(swarm), swarm.status?.leader, swarm.status?.reach]);
  if (status === drawnFor && !isForced) return;
  drawnFor = status;
  if (!swarm.status) return;
  document.body.classList.toggle("stale", swarm.isStale);
  services.draw();
  nodes.drawAll();
  applySearch();
  details.draw();
  details.refresh();
  lists.refresh();
}

function drawChange(rows) {
  const touched = swarm.change(rows);
  nodes.draw([...touched.node], touched.task);
  if (rows.service || rows.gone?.service) services.draw(touched.service);
  if (services.shown) applySearch();
  drawSummary(swarm);
  details.changed(touched);
}

// -- the feed

const updates = []; // the durations of the latest updates in milliseconds, for the benchmark
window.updates = updates;

let feed;
let connectedAt;

function connect() {
  feed?.close();
  feed = new EventSource("feed");
  connectedAt = Date.now();
  const on = (name, handle) => feed.addEventListener(name, (event) => handle(JSON.parse(event.data)));
  on("all", (rows) => {
    const isFirst = !swarm.status;
    swarm.load(rows);
    drawStatus(true);
    if (isFirst) followUrl();
  });
  on("change", (rows) => {
    const began = performance.now();
    drawChange(rows);
    if (updates.push(performance.now() - began) > 1000) updates.shift();
  });
  on("status", (status) => {
    swarm.status = status;
    drawStatus();
  });
  on("trouble", ({ text }) => fail(text));
  let refusal = ""; // the server ends the connection after it
  on("refused", ({ text }) => (refusal = text));
  feed.addEventListener("error", () => {
    fail(refusal || "The connection to the server was lost. The dashboard keeps trying to reconnect.");
    refusal = "";
  });
}

function fail(text) {
  swarm.failure = text;
  drawStatus();
}

setInterval(() => {
  // A browser does not notice a host that vanishes, and does not retry after an HTTP error.
  const isStuck = swarm.isSilent || feed.readyState === EventSource.CLOSED;
  if (isStuck && Date.now() - connectedAt > RECONNECT_MS) connect();
  if (swarm.status) drawStatus();
}, 1000);

// -- navigation

/** Shows the view or the details that the URL names after its #. */
function followUrl() {
  const [name, id] = location.hash.slice(1).split("/");
  const list = TITLES.has(name) ? name : "";
  if (list !== lists.kind) lists.show(list);
  $("overview").hidden = Boolean(list);
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === `#${list || "overview"}` ? "page" : null;
  }
  if (list) whatIf.turn(false);
  if (!id || !["service", "task", "node"].includes(name)) details.close();
  else if (swarm.status) details.open(name, id);
}

addEventListener("hashchange", followUrl);
$("filter").addEventListener("change", applySearch);
$("search").addEventListener("input", () => {
  applySearch();
  lists.refresh();
});
$("suppose").addEventListener("click", () => {
  details.close();
  whatIf.turn(!whatIf.isOn);
});
$("really").addEventListener("click", () => whatIf.turn(false));

let leaveSearch = null; // returns the focus to where "/" was pressed

$("search").addEventListener("blur", () => (leaveSearch = null));
document.addEventListener("keydown", (event) => {
  if (event.key === "/" && event.target !== $("search")) {
    event.preventDefault();
    leaveSearch = rememberFocus();
    $("search").focus();
  } else if (event.key === "Escape") {
    if (details.shown) details.close();
    else if (leaveSearch && !$("search").value) leaveSearch(); // the browser first clears the box
    else whatIf.turn(false);
  }
});

followUrl();
connect();
