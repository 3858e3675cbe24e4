// Connects the feed of the server to the page.

import { Details } from "./details.js";
import { $, counted, make } from "./elements.js";
import { Nodes } from "./nodes.js";
import { Services } from "./services.js";
import { Swarm, look } from "./swarm.js";

const swarm = new Swarm();
const details = new Details(swarm, () => choose(""));
const services = new Services(swarm, (id) =>
  (document.body.dataset.service === id ? details.close() : show.service(id)));
const show = {
  task: (id) => details.showTask(id),
  node: (id) => details.showNode(id),
  service: (id) => {
    choose(id);
    details.showService(id);
  },
};
const nodes = new Nodes(swarm, { chooseTask: show.task, chooseNode: show.node, suppose });

/** Makes the tasks of a service stand out. */
function choose(id) {
  document.body.dataset.service = id;
  document.querySelector("main").classList.toggle("chosen", Boolean(id));
  services.draw();
  nodes.mark(id);
}

function summarize() {
  const all = [...swarm.node.values()];
  const ready = all.filter((node) => node.state === "ready").length;
  const running = sum(swarm.running);
  const wanted = sum(swarm.present);
  const broken = document.querySelectorAll("#services .broken").length;
  $("summary").textContent =
    `${ready} of ${counted(all.length, "node")} ready · ${running} of ${counted(wanted, "task")} running · ` +
    (broken ? `${counted(broken, "service")} with a problem` : "no service has a problem");
  document.title = broken ? `(${broken}) swarm` : "swarm";
}

function sum(counts) {
  let total = 0;
  for (const count of counts.values()) total += count;
  return total;
}

function drawAll() {
  services.draw();
  nodes.drawAll();
  summarize();
}

function trouble(text) {
  $("trouble").textContent = text;
  $("trouble").hidden = !text;
  document.querySelector("main").classList.toggle("old", Boolean(text));
}

const updates = []; // durations of the latest updates in milliseconds, for measurements
window.updates = updates;

function timed(draw) {
  const began = performance.now();
  draw();
  updates.push(performance.now() - began);
  if (updates.length > 1000) updates.shift();
}

const feed = new EventSource("feed");
feed.addEventListener("all", (event) => timed(() => {
  trouble("");
  swarm.load(JSON.parse(event.data));
  drawAll();
  details.reopen(show);
}));
feed.addEventListener("change", (event) => timed(() => {
  const touched = swarm.change(JSON.parse(event.data));
  if (touched.node.size && nodes.offerGroups()) nodes.drawAll();
  touched.node.forEach((id) => nodes.drawNode(id));
  nodes.drawTasks(touched.task);
  services.draw(touched.service);
  summarize();
  details.changed(touched);
}));
feed.addEventListener("status", (event) => {
  swarm.status = JSON.parse(event.data);
  for (const id of swarm.node.keys()) nodes.drawNode(id);
});
feed.addEventListener("trouble", (event) => trouble(JSON.parse(event.data).text));
feed.addEventListener("error", () => {
  if ($("trouble").hidden) {
    const time = new Date().toLocaleTimeString();
    trouble(`The connection broke at ${time}: this is how the swarm was then. The page connects again by itself.`);
  }
});

setInterval(() => {
  if (!services.recovering.size) return;
  services.draw([...services.recovering]);
  summarize();
}, 2000);

// -- what if

function supposing(on) {
  document.body.classList.toggle("supposing", on);
  $("suppose").setAttribute("aria-pressed", String(on));
  $("supposing").hidden = !on;
  if (on) return details.close();
  nodes.forgetSupposed();
  question += 1;
  showOutcome(null);
}

$("suppose").addEventListener("click", () => supposing($("supposing").hidden));
$("really").addEventListener("click", () => supposing(false));

let question = 0;

async function suppose() {
  const query = nodes.supposed();
  const mine = ++question;
  if (!query.size) return showOutcome(null);
  const answer = await fetch(`whatif?${query}`);
  const found = await answer.json();
  if (mine === question) showOutcome(answer.ok ? found : { error: found.message });
}

function showOutcome(found) {
  document.querySelectorAll("#nodes .task.new").forEach((ghost) => ghost.remove());
  document.querySelectorAll("#nodes .task.leaving").forEach((square) => square.classList.remove("leaving"));
  $("outcome").replaceChildren();
  if (!found) return;
  const warning = found.error || found.warning;
  if (warning) $("outcome").append(make("p", { className: "reason" }, warning));
  if (found.error) return;
  $("outcome").append(make("p", {}, `${counted(found.stops.length, "task")} would stop, ${found.starts.length} would start` +
    `${found.warning ? " then" : ""}.`));
  for (const id of found.stops) nodes.squares.get(id)?.classList.add("leaving");
  const byName = new Map([...swarm.node.values()].map((node) => [node.name, node.id]));
  for (const row of found.starts) {
    const title = `${row.service}.${row.slot || row.node} would start on ${row.node}`;
    const card = nodes.cards.get(byName.get(row.node) ?? row.node);
    card?.lastElementChild.append(make("i", { className: "task new coming", title }));
  }
  $("outcome").append(make("ul", {}, ...found.waits.map((row) =>
    make("li", {}, `${row.count} of ${row.service} would ${waitsNow(row.service) >= row.count ? "still " : ""}wait: ${row.reason}`))));
}

/** How many tasks of a service, by its name, wait for a node already. */
function waitsNow(name) {
  return [...swarm.task.values()].filter((task) =>
    look(task) === "waiting" && swarm.service.get(task.service)?.name === name).length;
}

document.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  if (details.shown) details.close();
  else if (!$("supposing").hidden) supposing(false);
});
