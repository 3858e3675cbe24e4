// Why one task, service or node is as it is: the reason, what nodes lack, its past and its log.

import { $, counted, make, moment } from "./elements.js";
import { problem } from "./services.js";
import { isOwners, look } from "./swarm.js";

const AGAIN_MS = 1000; // between two looks at a thing that changes
const LINES_MAX = 2000;
const COLOURS = /\x1b\[[0-9;:?]*[ -/]*[@-~]/g; // what terminals take as colours and movements

export class Details {
  /** `ended` is called when the panel is closed. */
  constructor(swarm, ended) {
    this.swarm = swarm;
    this.ended = ended;
    this.panel = $("details");
    this.content = $("content");
    this.shown = null;
    this.log = null;
    $("close").addEventListener("click", () => this.close());
    this.content.addEventListener("click", (event) => {
      const id = event.target.closest("button[data-task]")?.dataset.task;
      if (id) this.showTask(id);
    });
  }

  /** Opens what the address names after its #, so that a page can be loaded again and sent to others. */
  reopen(show) {
    const [, kind, id] = location.hash.match(/^#(task|service|node)\/(.+)$/) ?? [];
    if (kind && !this.shown) show[kind](decodeURIComponent(id));
  }

  showTask(id) {
    this.open({ id, ask: `task/${encodeURIComponent(id)}`, draw: (task) => this.drawTask(task) });
  }

  showService(id) {
    this.open({ id, ask: `service/${encodeURIComponent(id)}`, draw: (found) => this.drawService(found) });
  }

  showNode(id) {
    this.open({ id, draw: () => this.drawNode(id) });
  }

  open(what) {
    if (!this.shown) this.origin = document.activeElement;
    this.endLog();
    this.shown = what;
    history.replaceState(null, "", `#${what.ask ?? `node/${encodeURIComponent(what.id)}`}`);
    this.text = null;
    this.panel.hidden = false;
    this.panel.scrollTop = 0;
    this.content.replaceChildren(make("p", {}, "…"));
    this.panel.focus();
    this.look(what);
  }

  close() {
    if (!this.shown) return;
    this.endLog();
    this.shown = null;
    history.replaceState(null, "", location.pathname);
    this.panel.hidden = true;
    this.origin?.focus();
    this.ended();
  }

  endLog() {
    this.log?.source.close();
    this.log = null;
  }

  /** Looks again soon if what is shown has changed. */
  changed(touched) {
    const shown = this.shown;
    if (!shown || this.waits) return;
    const isOwn = shown.ask ? Object.values(touched).some((ids) => ids.has(shown.id)) : touched.task.size || touched.node.size;
    if (!isOwn) return;
    this.waits = setTimeout(() => {
      this.waits = null;
      // Whoever marks text to copy it keeps it.
      if (this.shown && getSelection().isCollapsed) this.look(this.shown);
    }, AGAIN_MS);
  }

  async look(what) {
    let draw;
    try {
      const found = what.ask ? await ask(what.ask) : {};
      const text = JSON.stringify(found);
      if (what.ask && text === this.text) return;
      draw = () => what.draw(found);
      if (this.shown === what) this.text = text;
    } catch (error) {
      if (this.text !== null) return; // it is gone: its last state stays
      draw = () => [make("p", { className: "reason" }, error.message)];
    }
    if (this.shown !== what) return; // another one was opened meanwhile
    const places = [this.panel.scrollTop, this.log?.output.scrollTop];
    const focused = this.content.contains(document.activeElement) ? document.activeElement : null;
    this.content.replaceChildren(...draw().filter(Boolean));
    if (this.log && !this.log.output.isConnected) this.endLog(); // it is no longer of interest
    this.panel.scrollTop = places[0];
    if (this.log && places[1] !== undefined) this.log.output.scrollTop = places[1];
    if (!focused) return;
    const again = [...this.content.querySelectorAll("button")].find((one) => one.textContent === focused.textContent);
    (focused.isConnected ? focused : again ?? this.panel).focus({ preventScroll: true });
  }

  drawTask(task) {
    const earlier = task.earlier.map((one) => make("li", {}, ...line(one)));
    return [
      make("h2", {}, task.name),
      reason(task.error, task.original),
      make("p", {}, ...line({ ...task.now, error: task.now.error === task.error ? "" : task.now.error })),
      why(task.why),
      earlier.length ? section("earlier attempts", make("ul", {}, ...earlier)) : null,
      section("log", this.follow(task.id)),
      past(task.events),
    ];
  }

  drawService(found) {
    const service = this.swarm.service.get(found.id);
    const wrong = service && problem(this.swarm, service);
    const waits = found.waiting.some((one) => one.reason === found.error);
    const failed = wrong && !waits ? found.failed : null;
    const tasks = found.tasks.map((task) => make("li", {}, taskButton(task.id, task.name), " ",
      ...line({ ...task, error: task.error === found.error ? "" : task.error }))); // said above
    if (found.more) tasks.push(make("li", {}, `and ${found.more} more`));
    return [
      make("h2", {}, found.name),
      service?.update && service.update !== "completed" ? make("p", {}, service.update_message) : null,
      wrong && !waits ? reason(found.error || wrong, found.original) : null,
      ...found.waiting.flatMap((one) => [reason(one.reason), why(one)]),
      failed ? section(`what ${failed.name} printed before it failed`, this.follow(failed.id, true)) : null,
      tasks.length ? section("tasks", make("ul", {}, ...tasks)) : null,
      past(found.events),
    ];
  }

  drawNode(id) {
    const node = this.swarm.node.get(id);
    if (!node) return [make("p", {}, "This node was removed.")];
    const tasks = [...this.swarm.task.values()].filter((task) => task.node === id);
    const labels = Object.entries(node.labels).filter(([name]) => isOwners(name)).map((pair) => pair.join("="));
    const facts = [
      ["state", [node.state, node.message].filter(Boolean).join(": ")],
      ["role", id === this.swarm.status.leader ? "manager, and the leader" : node.role],
      ["takes tasks", node.state !== "ready" ? `no: it is ${node.state}`
        : { active: "yes", pause: "no new ones", drain: "no: it is drained" }[node.availability]],
      ["CPUs", node.cpus],
      ["memory", `${(node.memory / 2 ** 30).toFixed(1)} GiB`],
      ["labels", labels.join(", ") || "none"],
    ];
    return [
      make("h2", {}, node.name),
      make("dl", {}, ...facts.flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, String(value))])),
      section(counted(tasks.length, "task"), make("ul", {}, ...tasks.map((task) =>
        make("li", {}, taskButton(task.id, this.swarm.label(task)), 
          ` ${task.state}${look(task) === "ending" ? ", to be stopped" : ""}`)))),
    ];
  }

  /** The log as it grows. With `keep`, the one that is open stays, whichever task it is of. */
  follow(id, keep = false) {
    if (this.log && (keep || this.log.id === id)) return this.log.output;
    this.endLog();
    const output = make("pre", { tabIndex: 0 });
    const source = new EventSource(`log/${encodeURIComponent(id)}`);
    source.addEventListener("lines", (event) => {
      const atEnd = output.scrollTop + output.clientHeight >= output.scrollHeight - 4;
      output.append(...JSON.parse(event.data).map((one) => `${one.text.replace(COLOURS, "")}\n`));
      while (output.childNodes.length > LINES_MAX) output.firstChild.remove();
      if (atEnd) output.scrollTop = output.scrollHeight;
    });
    source.addEventListener("end", (event) => {
      const { reason: text } = JSON.parse(event.data);
      if (text) output.append(make("em", {}, text));
      source.close();
    });
    this.log = { id, output, source };
    return output;
  }
}

async function ask(path) {
  const answer = await fetch(path);
  const data = await answer.json();
  if (!answer.ok) throw new Error(data.message);
  return data;
}

const taskButton = (id, name) => {
  const button = make("button", { type: "button" }, name);
  button.dataset.task = id;
  return button;
};

/** What a task does, since when, and why it does no more. */
const line = (one) => [`${one.text}${one.error ? `: ${one.error}` : ""} · `, moment(one.at)];

const reason = (text, original) => (text ? make("p", { className: "reason" }, text,
  original ? make("small", {}, `Docker's words: ${original}`) : null) : null);

function section(title, ...content) {
  return make("section", {}, make("h3", {}, title), ...content);
}

function why(found) {
  if (found.lacks.length) {
    return section("what the nodes lack", make("ul", {}, ...found.lacks.map((text) => make("li", {}, text))));
  }
  if (!found.node || !found.ranking.length) return null;
  const chosen = found.ranking.find((one) => one.chosen);
  const order = chosen?.place === 1 ? "It comes first in this order, in which nodes get tasks:"
    : "It came first when the task was placed. Now the order is:";
  return section(`why on ${found.node}`, make("p", {}, order), make("ol", {}, ...found.ranking.map((one) =>
    make("li", { value: one.place, className: one.chosen ? "chosen" : "" }, `${one.node}: ${one.text}`))));
}

function past(events) {
  if (!events.length) return null;
  return section("events", make("ul", {}, ...events.map((one) => make("li", {}, moment(one.at), ` ${one.text}`))));
}
