// The nodes, grouped by one of their labels, each with its reserved resources and its tasks.

import { $, badge, bar, byName, make, update } from "./elements.js";
import { ArrowList } from "./focus.js";
import { isUserLabel } from "./swarm.js";

const LOCATIONS = ["zone", "rack", "region", "datacenter", "room"];
const MARKS = [undefined, "drain", "lose"];
const NAMED_MAX = 24; // a node with more tasks shows them as small squares without names

const button = (id) => make("button", { type: "button", tabIndex: -1, dataset: { id } });

const selectAll = (group) =>
  make("button", { type: "button", tabIndex: -1, ariaLabel: `Select all of ${group}` }, "Select all");

const groupOf = (node, label) =>
  (label ? `${label}: ${Object.hasOwn(node.labels, label) ? node.labels[label] : "(none)"}` : "");

/** A node's role and state as badges. */
export function nodeBadges(swarm, node) {
  const { leader, reach } = swarm.status;
  const isLeader = node.id === leader && !swarm.isStale;
  const isReachKnown = !swarm.failure && !swarm.isSilent;
  let state = node.state === "ready" ? null : badge(node.state, "failed");
  if (!state && node.message) state = badge("degraded", "failed");
  if (swarm.isStale) state = badge(`was ${node.state}`, "unknown");
  if (isReachKnown && reach[node.id] === "unreachable" && (swarm.isStale || !state)) {
    state = badge("unreachable", "failed");
  } else if (isReachKnown && !leader && reach[node.id] === "reachable") {
    state = badge("reachable", "running");
  }
  const availability = { pause: "paused", drain: "drained" }[node.availability];
  return [
    badge(isLeader ? "leader" : node.role, isLeader ? "coming" : ""),
    state,
    availability ? badge(availability, "waiting") : null,
  ];
}

export class Nodes {
  constructor(swarm, { chooseTask, chooseNode, suppose }) {
    this.swarm = swarm;
    this.cards = new Map();
    this.chips = new Map();
    this.supposed = new Map(); // id of a node -> "drain" or "lose"
    this.targets = new Set(); // the nodes on which tasks would start in a what-if
    this.shown = null; // the ids that pass the search and the filter, by kind; null for all
    this.order = "";
    this.keys = new ArrowList($("cards"), ".node");
    this.select = $("group");
    $("map").addEventListener("click", (event) => {
      const id = event.target.closest(".node")?.dataset.id;
      const chip = event.target.closest("button.task");
      const isForGroup = (event.shiftKey && this.select.value) || event.target.closest(".group > h3 button");
      const group = isForGroup && event.target.closest(".group");
      if (!document.body.classList.contains("supposing")) {
        if (chip) chooseTask(chip.dataset.id);
        else if (id) chooseNode(id);
      } else if (id || group) {
        const ids = !group ? [id] : [...this.swarm.node.values()]
          .filter((node) => groupOf(node, this.select.value) === group.dataset.name).map((node) => node.id);
        const next = MARKS[(MARKS.indexOf(this.supposed.get(ids[0])) + 1) % MARKS.length];
        for (const one of ids) {
          if (next) this.supposed.set(one, next);
          else this.supposed.delete(one);
          this.drawNode(one);
        }
        suppose();
      }
    });
  }

  drawAll() {
    const { swarm } = this;
    const tasks = [...swarm.task.values()].sort((a, b) => byName(a.name, b.name) || a.slot - b.slot);
    this.draw([...this.cards.keys(), ...swarm.node.keys()],
      new Set([...tasks.map((task) => task.id), ...this.chips.keys()]));
  }

  draw(nodes, tasks) {
    this.keys.redraw(() => {
      for (const id of nodes) this.drawNode(id);
      if (nodes.length) this.arrange();
      for (const id of tasks) this.drawTask(id);
      this.fit();
    });
  }

  /** Shows only the nodes and tasks in `shown`, or all if it is null. */
  restrict(shown) {
    if (!shown && !this.shown) return;
    this.shown = shown;
    this.keys.redraw(() => {
      for (const [id, chip] of this.chips) chip.hidden = Boolean(shown) && !shown.task.has(id);
      this.arrange();
      this.fit();
    });
  }

  /** Shows the names of the tasks on each node that has room for them. */
  fit() {
    for (const card of [$("waiting"), ...this.cards.values()]) {
      const tasks = card.lastElementChild;
      const count = this.shown ? tasks.querySelectorAll(":not([hidden])").length : tasks.childElementCount;
      tasks.classList.toggle("dense", count > NAMED_MAX);
      if (!card.dataset.id) card.hidden = !count;
    }
  }

  /** Offers the labels by which nodes can be grouped, and returns the selected one. */
  groupLabel() {
    const nodes = [...this.swarm.node.values()];
    const labels = new Set(nodes.flatMap((node) => Object.keys(node.labels).filter(isUserLabel)));
    const chosen = this.chosen ?? LOCATIONS.find((label) => labels.has(label));
    update(this.select, ...["", ...[...labels].sort()].map((value) =>
      make("option", { value }, value || "nothing")));
    const label = labels.has(chosen) ? chosen : "";
    if (this.select.value !== label) this.select.value = label;
    this.select.parentNode.hidden = !labels.size;
    return label;
  }

  /** Puts the cards into their groups, in order of name. */
  arrange() {
    const label = this.groupLabel();
    const groups = new Map();
    for (const node of [...this.swarm.node.values()].sort((a, b) => byName(a.name, b.name))) {
      if (this.shown && ![this.shown.node, this.targets, this.supposed].some((ids) => ids.has(node.id))) continue;
      const name = groupOf(node, label);
      if (!groups.has(name)) groups.set(name, []);
      groups.get(name).push(node.id);
    }
    $("no-nodes").hidden = groups.size > 0;
    const sorted = [...groups].sort(([a], [b]) => byName(a, b));
    const order = JSON.stringify(sorted);
    if (order === this.order) return;
    this.order = order;
    $("nodes").replaceChildren(...sorted.map(([name, ids]) => make("div", { className: "group", dataset: { name } },
      name ? make("h3", {}, name, selectAll(name)) : null, ...ids.map((id) => this.cards.get(id)))));
  }

  drawNode(id) {
    const { swarm } = this;
    const node = swarm.node.get(id);
    if (!node) {
      this.cards.delete(id);
      this.supposed.delete(id);
      return;
    }
    if (!this.cards.has(id)) {
      this.cards.set(id, make("div", { dataset: { id } },
        make("h3", {}, button(id), make("span", { className: "badges" })),
        make("div", { className: "bars" }), make("div", { className: "tasks" })));
    }
    const card = this.cards.get(id);
    const [heading, bars] = card.children;
    const mark = this.supposed.get(id);
    const badges = nodeBadges(swarm, node);
    const isDown = badges.some((one) => one?.classList.contains("failed"));
    card.className = `node${isDown ? " down" : ""}${mark ? ` ${mark}` : ""}`;
    update(heading.firstChild, node.name);
    update(heading.lastChild, ...badges,
      mark ? badge(mark === "drain" ? "if drained" : "if lost", mark === "drain" ? "waiting" : "failed") : null);
    update(bars, ...node.offers.map((offer) => bar(offer, swarm.reservedOn(id, offer[0]))));
  }

  drawTask(id) {
    const { swarm } = this;
    const task = swarm.task.get(id);
    if (!task) {
      this.chips.get(id)?.remove();
      this.chips.delete(id);
      return;
    }
    if (!this.chips.has(id)) this.chips.set(id, button(id));
    const chip = this.chips.get(id);
    const card = this.cards.get(task.node) ?? $("waiting");
    const place = card.lastElementChild;
    if (chip.parentNode !== place) place.append(chip);
    const service = swarm.service.get(task.service);
    const old = service?.outdated.includes(task.spec) ? " old" : "";
    const mine = document.body.dataset.service === task.service ? " mine" : "";
    const leaving = chip.classList.contains("leaving") ? " leaving" : ""; // in a what-if
    const [name, state] = [swarm.label(task), swarm.describe(task)];
    chip.className = `task ${swarm.tone(task)}${old}${mine}${leaving}`;
    chip.dataset.text = state === "running" ? name : `${name} · ${state}`;
    chip.title = `${name}: ${state}${old ? ", with an earlier spec" : ""}${task.error ? ` – ${task.error}` : ""}`;
  }

  /** Highlights the tasks of a service. */
  mark(service) {
    for (const [id, chip] of this.chips) {
      chip.classList.toggle("mine", this.swarm.task.get(id)?.service === service);
    }
  }
}
