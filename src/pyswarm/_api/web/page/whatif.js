// Shows the plan for draining or losing the marked nodes, and keeps it current.

import { $, ask, make, update } from "./elements.js";

const REFRESH_MS = 1000; // the least time between two plans for a swarm that keeps changing
const PAUSE_FACTOR = 5; // the pause after a slow plan, which must not keep the manager busy

export class WhatIf {
  constructor(swarm, nodes) {
    this.swarm = swarm;
    this.nodes = nodes;
    this.latestRequest = 0;
    this.pauseMs = REFRESH_MS;
  }

  get isOn() {
    return !$("supposing").hidden;
  }

  /** The marks as pairs, such as ["drain", id of a node]. */
  get marks() {
    return [...this.nodes.supposed].map(([id, mark]) => [mark, id]);
  }

  turn(on, marks = []) {
    if (on === this.isOn && `${marks}` === `${this.marks}`) return;
    if (!on && $("supposing").contains(document.activeElement)) $("suppose").focus();
    document.body.classList.toggle("supposing", on);
    $("suppose").ariaPressed = String(on);
    $("supposing").hidden = !on;
    const before = this.marks;
    this.nodes.supposed = new Map(marks.map(([mark, id]) => [id, mark]));
    for (const [, id] of [...before, ...marks]) this.nodes.drawNode(id);
    this.ask();
  }

  /** Asks again soon, because the swarm has changed. Until then, the answer is drawn as outdated. */
  changed() {
    if (!this.nodes.supposed.size && !$("outcome").firstChild) return;
    $("outcome").ariaBusy = "true";
    this.isOutdated = true;
    if (!this.isAsking) this.timer ??= setTimeout(() => this.ask(), this.pauseMs);
  }

  async ask() {
    clearTimeout(this.timer);
    Object.assign(this, { timer: null, isOutdated: false, isAsking: true });
    const [query, request, began] = [new URLSearchParams(this.marks), ++this.latestRequest, Date.now()];
    const plan = query.size ? await ask(`whatif?${query}`).catch((error) => ({ error: error.message })) : null;
    if (request !== this.latestRequest) return;
    this.isAsking = false;
    this.pauseMs = Math.max(REFRESH_MS, PAUSE_FACTOR * (Date.now() - began));
    this.draw(plan ?? {});
    $("outcome").ariaBusy = null;
    if (this.isOutdated || plan?.error) this.changed();
  }

  draw({ error, summary, problems = [], moves = [], stops = [], starts = [] }) {
    const { nodes, swarm } = this;
    update($("outcome"), summary ? make("p", {}, make("strong", {}, summary)) : null,
      ...(error ? [error] : problems).map((line) => make("p", { className: "reason" }, line)),
      moves.length ? make("ul", {}, ...moves.map((line) => make("li", {}, line))) : null);
    for (const card of nodes.cards.values()) card.querySelectorAll(".task.new").forEach((chip) => chip.remove());
    const stopping = new Set(stops);
    for (const [id, chip] of nodes.chips) chip.classList.toggle("leaving", stopping.has(id));
    const services = new Map([...swarm.service.values()].map((service) => [service.name, service.id]));
    for (const row of starts) {
      const name = swarm.label({ name: row.service, slot: row.slot, service: services.get(row.service) });
      nodes.cards.get(row.node)?.lastElementChild.append(make("i", {
        className: "task new coming", title: `${name} would start here`, dataset: { text: name },
      }));
    }
    nodes.targets = new Set(starts.map((row) => row.node));
    nodes.keys.redraw(() => nodes.arrange());
  }
}
