// The list of services, grouped by stack. Stacks and services with a problem come first.

import { $, badge, byName, make, update } from "./elements.js";
import { ArrowList } from "./focus.js";

const TONES = {
  failing: "failed", failed: "failed", pending: "waiting", paused: "waiting", running: "running",
  starting: "coming", updating: "coming", stopping: "coming", completed: "done",
  suspended: "waiting", cancelled: "ended", "rolling back": "waiting", "rolled back": "waiting",
};

export const isBroken = (service) => Boolean(service.problem);
export const isMoving = (service) =>
  TONES[service.state] === "coming" || ["paused", "rolling back"].includes(service.state);
const rankOf = (service) => (isBroken(service) ? 0 : isMoving(service) ? 1 : 2);

/** The state of a service as a badge, in the past tense if it may be outdated. */
export function stateBadge(swarm, service) {
  const isFinal = ["done", "ended"].includes(TONES[service.state]);
  return swarm.isStale && !isFinal ? badge(`was ${service.state}`, "unknown")
    : badge(service.state, TONES[service.state]);
}

/** "2/3" running tasks of a service, or "5/5 done" for a job. */
export function progress(service) {
  if (service.state === "scheduled") return "";
  if (service.state === "completed") return `${service.completed}/${service.wanted}`;
  if (service.mode.endsWith("job")) return `${service.completed}/${service.wanted} done`;
  return `${service.running}/${service.wanted}`;
}

export class Services {
  constructor(swarm, choose) {
    this.swarm = swarm;
    this.items = new Map();
    this.shown = null; // the ids that pass the search and the filter; null for all
    this.order = "";
    this.list = $("services");
    this.keys = new ArrowList(this.list, "li");
    this.isPointedAt = false;
    this.list.addEventListener("pointerenter", (event) => {
      this.isPointedAt = event.pointerType === "mouse";
    });
    this.list.addEventListener("pointerleave", () => {
      this.isPointedAt = false;
      this.arrange();
    });
    this.list.addEventListener("click", (event) => {
      const button = event.target.closest("button");
      if (button) choose(button.dataset.id);
    });
    $("stacks").addEventListener("change", () => this.arrange());
  }

  draw(ids = [...this.swarm.service.keys(), ...this.items.keys()]) {
    for (const id of ids) this.drawOne(id);
    this.arrange();
  }

  /** Groups and sorts the list. Rows keep their rank while the pointer may be about to click one. */
  arrange() {
    const all = [...this.items.values()];
    if (!this.isPointedAt) for (const item of all) item.rank = rankOf(item.service);
    $("stacks").hidden = !all.some((item) => item.service.stack);
    const isGrouped = !$("stacks").hidden && $("stacks").firstChild.checked;
    const items = all.filter((item) => this.shown?.has(item.service.id) ?? true)
      .sort((a, b) => a.rank - b.rank || byName(a.service.name, b.service.name));
    $("no-services").hidden = items.length > 0;
    update($("no-services"), all.length ? "No service matches." : "There are no services yet.");
    const groups = new Map();
    for (const { service, button } of items) {
      const stack = isGrouped ? service.stack : "";
      if (!groups.has(stack)) groups.set(stack, []);
      groups.get(stack).push(button);
    }
    const order = JSON.stringify([isGrouped, [...groups].map(([stack, buttons]) =>
      [stack, buttons.map((button) => button.dataset.id)])]);
    if (order === this.order) return;
    this.order = order;
    const drawStack = ([stack, buttons]) => make("div", { className: "stack" },
      isGrouped ? make("h3", {}, stack ? `Stack ${stack}` : "No stack") : null,
      make("ul", { className: "card" }, ...buttons.map((button) => make("li", {}, button))));
    this.keys.redraw(() => this.list.replaceChildren(...[...groups].map(drawStack)));
  }

  drawOne(id) {
    const service = this.swarm.service.get(id);
    if (!service) return void this.items.delete(id);
    const item = this.items.get(id)
      ?? { rank: rankOf(service), button: make("button", { type: "button", tabIndex: -1, dataset: { id } }) };
    this.items.set(id, Object.assign(item, { service }));
    item.button.className = isBroken(service) ? `broken ${service.state}` : "";
    item.button.ariaPressed = String(document.body.dataset.service === id);
    update(item.button,
      make("strong", {}, service.name),
      make("span", { className: "count" }, progress(service)),
      stateBadge(this.swarm, service),
      make("small", {}, service.problem || service.note || service.image || service.mode),
      service.updated === null ? null
        : make("progress", { max: service.wanted || 1, value: service.updated, ariaLabel: "Updated tasks" }));
  }
}
