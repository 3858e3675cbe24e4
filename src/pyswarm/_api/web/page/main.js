// Connects the server's feed and the URL to the parts of the dashboard.

import { drawBanner, drawProblems, drawSummary, warning } from "./banner.js";
import { Details } from "./details.js";
import { $ } from "./elements.js";
import { rememberFocus } from "./focus.js";
import { Lists, TITLES } from "./lists.js";
import { Nodes } from "./nodes.js";
import { select } from "./search.js";
import { Services } from "./services.js";
import { Stream } from "./stream.js";
import { Swarm } from "./swarm.js";
import { WhatIf } from "./whatif.js";

const RECONNECT_MS = 10000;

const swarm = new Swarm();
const lists = new Lists();
const details = new Details(swarm, highlight, go);
const services = new Services(swarm, (id) => go(document.body.dataset.service === id ? "" : `service/${id}`));
const nodes = new Nodes(swarm, {
  chooseTask: (id) => go(`task/${id}`),
  chooseNode: (id) => go(`node/${id}`),
  suppose: () => {
    saveView();
    whatIf.ask();
  },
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
  whatIf.changed();
}

function drawChange(rows) {
  const touched = swarm.change(rows);
  nodes.draw([...touched.node], touched.task);
  if (rows.service || rows.gone?.service) services.draw(touched.service);
  if (services.shown) applySearch();
  drawSummary(swarm);
  details.changed(touched);
  whatIf.changed();
}

// -- the feed

const updates = []; // the durations of the latest updates in milliseconds, for the benchmark
window.updates = updates;

let feed;
let connectedAt;

function connect() {
  feed?.close();
  connectedAt = Date.now();
  let refusal = ""; // the server ends the connection after it
  feed = new Stream("feed", {
    all(rows) {
      const isFirst = !swarm.status;
      swarm.load(rows);
      drawStatus(true);
      if (isFirst) followUrl();
    },
    change(rows) {
      const began = performance.now();
      drawChange(rows);
      if (updates.push(performance.now() - began) > 1000) updates.shift();
    },
    status(status) {
      swarm.status = status;
      drawStatus();
    },
    trouble: ({ text }) => fail(text),
    refused: ({ text }) => (refusal = text),
    end: ({ reason }) => (refusal = reason),
    lost() {
      fail(refusal || "The connection to the server was lost. The dashboard keeps trying to reconnect.");
      refusal = "";
    },
  });
}

function fail(text) {
  swarm.failure = text;
  drawStatus();
}

setInterval(() => {
  // A browser does not notice a host that vanishes.
  if (swarm.isSilent && Date.now() - connectedAt > RECONNECT_MS) connect();
  if (swarm.status) drawStatus();
}, 1000);

// -- navigation

/** Shows the details at `path`, or none. Back returns from there. */
function go(path) {
  if (location.hash.slice(1) !== path) history.pushState(null, "", path ? `#${path}` : location.pathname + location.search);
  followUrl();
}

/** Writes the search, the grouping and the what-if into the URL's query. */
function saveView() {
  const query = new URLSearchParams(whatIf.marks);
  for (const name of ["search", "filter"]) if ($(name).value) query.set(name, $(name).value);
  if (nodes.chosen !== undefined) query.set("group", nodes.chosen);
  if (!$("stacks").firstChild.checked) query.set("stacks", "no");
  if (whatIf.isOn) query.set("whatif", "yes");
  history.replaceState(null, "", `${location.pathname}${query.size ? `?${query}` : ""}${location.hash}`);
}

/** Shows what the URL names: a list or details after its #, and the view in its query. */
function followUrl() {
  const [name, id, service] = location.hash.slice(1).split("/").map(decoded);
  const query = new URLSearchParams(location.search);
  for (const field of ["search", "filter"]) $(field).value = query.get(field) ?? "";
  $("stacks").firstChild.checked = !query.has("stacks");
  nodes.chosen = query.get("group") ?? undefined;
  const list = TITLES.has(name) ? name : "";
  if (list !== lists.kind) lists.show(list);
  $("overview").hidden = Boolean(list);
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === `#${list || "overview"}` ? "page" : null;
  }
  if (!swarm.status) return;
  const isSupposing = query.has("whatif") && !list;
  whatIf.turn(isSupposing, [...query].filter(([mark]) => isSupposing && ["drain", "lose"].includes(mark)));
  applySearch();
  nodes.keys.redraw(() => nodes.arrange());
  if (id && ["service", "task", "node"].includes(name)) details.open(name, id, service);
  else details.close();
}

function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part; // it has a % that is no escape
  }
}

function suppose(on) {
  whatIf.turn(on);
  saveView();
}

addEventListener("popstate", followUrl);
$("stacks").addEventListener("change", saveView);
$("group").addEventListener("change", () => {
  nodes.chosen = $("group").value;
  nodes.keys.redraw(() => nodes.arrange());
  saveView();
});
for (const [name, event] of [["filter", "change"], ["search", "input"]]) {
  $(name).addEventListener(event, () => {
    applySearch();
    lists.refresh();
    saveView();
  });
}
$("suppose").addEventListener("click", () => {
  if (details.shown) go("");
  suppose(!whatIf.isOn);
});
$("really").addEventListener("click", () => suppose(false));

let leaveSearch = null; // returns the focus to where "/" was pressed

$("search").addEventListener("blur", () => (leaveSearch = null));
document.addEventListener("keydown", (event) => {
  if (event.key === "/" && event.target !== $("search")) {
    event.preventDefault();
    leaveSearch = rememberFocus();
    $("search").focus();
  } else if (event.key === "Escape") {
    if (details.shown) go("");
    else if (leaveSearch && !$("search").value) leaveSearch(); // the browser first clears the box
    else suppose(false);
  }
});

followUrl();
connect();
