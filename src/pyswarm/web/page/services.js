// The list of services: those with a problem first.

import { $, make } from "./elements.js";

const MOVING = new Set(["updating", "rollback_started"]);
const STOPPED = new Set(["paused", "rollback_paused"]);

/** What is wrong with a service, in a few words; "" if nothing is. */
export function problem(swarm, service) {
  const misses = (swarm.running.get(service.id) ?? 0) < swarm.wanted(service);
  const error = misses || swarm.now() < service.until ? service.error : "";
  if (!STOPPED.has(service.update)) return error;
  return [service.update_message || "the update is paused", error].filter(Boolean).join(": ");
}

export class Services {
  constructor(swarm, choose) {
    this.swarm = swarm;
    this.items = new Map();
    this.recovering = new Set(); // services that run, but failed a moment ago
    this.list = $("services");
    this.isPointedAt = false;
    this.list.addEventListener("pointerenter", (event) => { this.isPointedAt = event.pointerType === "mouse"; });
    this.list.addEventListener("pointerleave", () => {
      this.isPointedAt = false;
      this.sort();
    });
    this.list.addEventListener("click", (event) => {
      const button = event.target.closest("button");
      if (button) choose(button.dataset.id);
    });
  }

  draw(ids = this.swarm.service.keys()) {
    for (const id of ids) this.drawOne(id);
    for (const id of [...this.items.keys()]) if (!this.swarm.service.has(id)) this.drawOne(id);
    if (!this.isPointedAt) this.sort();
  }

  /** Puts services with a problem first, but not while the pointer may be about to click on one. */
  sort() {
    if (!this.moved) return;
    this.moved = false;
    const focused = this.list.contains(document.activeElement) ? document.activeElement : null;
    const order = [...this.items.values()].sort((a, b) => a.rank - b.rank || a.name.localeCompare(b.name));
    this.list.append(...order.map(({ item }) => item));
    focused?.focus();
  }

  drawOne(id) {
    const service = this.swarm.service.get(id);
    const known = this.items.get(id);
    if (!service) {
      known?.item.remove();
      this.items.delete(id);
      this.recovering.delete(id);
      return;
    }
    const running = this.swarm.running.get(id) ?? 0;
    const wanted = this.swarm.wanted(service);
    const wrong = problem(this.swarm, service);
    if (wrong && running >= wanted) this.recovering.add(id);
    else this.recovering.delete(id);
    const moves = MOVING.has(service.update) || (!wrong && running !== wanted);
    const button = known?.item.firstChild ?? make("button", { type: "button" });
    button.dataset.id = id;
    button.className = wrong ? "broken" : moves ? "moving" : "";
    button.setAttribute("aria-pressed", String(document.body.dataset.service === id));
    button.replaceChildren(
      make("strong", {}, service.name),
      make("span", {}, `${running}/${wanted}`),
      make("small", {}, wrong || service.note || service.image || service.mode),
      ...(MOVING.has(service.update)
        ? [make("progress", { max: wanted, value: this.updated(service) })]
        : []),
    );
    const item = known?.item ?? make("li", {}, button);
    const rank = wrong ? 0 : moves ? 1 : 2;
    if (known?.rank !== rank) this.moved = true;
    this.items.set(id, { item, name: service.name, rank });
  }

  /** How many tasks of the present spec run. */
  updated(service) {
    let count = 0;
    for (const task of this.swarm.task.values()) {
      if (task.service === service.id && task.spec === service.spec && task.state === "running") count += 1;
    }
    return count;
  }
}
