// Previews what would happen if the marked nodes were drained or lost.

import { $, ask, counted, make } from "./elements.js";

export class WhatIf {
  constructor(swarm, nodes) {
    this.swarm = swarm;
    this.nodes = nodes;
    this.latestRequest = 0;
  }

  get isOn() {
    return !$("supposing").hidden;
  }

  turn(on) {
    if (!on && $("supposing").contains(document.activeElement)) $("suppose").focus();
    document.body.classList.toggle("supposing", on);
    $("suppose").ariaPressed = String(on);
    $("supposing").hidden = !on;
    const marked = [...this.nodes.supposed.keys()];
    this.nodes.supposed.clear();
    marked.forEach((id) => this.nodes.drawNode(id));
    this.ask();
  }

  async ask() {
    const query = new URLSearchParams([...this.nodes.supposed].map(([id, mark]) => [mark, id]));
    const request = ++this.latestRequest;
    const prediction = query.size
      ? await ask(`whatif?${query}`).catch((error) => ({ error: error.message })) : null;
    if (request === this.latestRequest) this.draw(prediction);
  }

  draw(prediction) {
    const { nodes, swarm } = this;
    for (const chip of $("map").querySelectorAll(".task.new")) chip.remove();
    for (const chip of $("map").querySelectorAll(".task.leaving")) chip.classList.remove("leaving");
    $("outcome").replaceChildren();
    if (!prediction) return;
    const warning = prediction.error || prediction.warning;
    if (warning) $("outcome").append(make("p", { className: "reason" }, warning));
    if (prediction.error) return;
    const moves = `${counted(prediction.stops.length, "task")} would stop, ${prediction.starts.length} would start`;
    $("outcome").append(make("p", {}, make("strong", {}, `${moves}${prediction.warning ? " then" : ""}.`)));
    for (const id of prediction.stops) nodes.chips.get(id)?.classList.add("leaving");
    const ids = new Map([...swarm.node.values()].map((node) => [node.name, node.id]));
    const services = new Map([...swarm.service.values()].map((service) => [service.name, service.id]));
    for (const row of prediction.starts) {
      const name = swarm.label({ name: row.service, slot: row.slot, service: services.get(row.service) });
      nodes.cards.get(ids.get(row.node) ?? row.node)?.lastElementChild.append(make("i", {
        className: "task new coming", title: `${name} would start on ${row.node}`, dataset: { text: name },
      }));
    }
    $("outcome").append(make("ul", {}, ...prediction.waits.map((row) => {
      const still = this.pendingCount(row.service) >= row.count ? "still " : "";
      return make("li", {}, `${counted(row.count, "task")} of ${row.service} would ${still}be pending: ${row.reason}`);
    })));
  }

  /** How many tasks of a service, by its name, are pending already. */
  pendingCount(name) {
    return [...this.swarm.task.values()]
      .filter((task) => task.name === name && this.swarm.tone(task) === "waiting").length;
  }
}
