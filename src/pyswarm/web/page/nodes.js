// The nodes in columns, by one of their labels, with their tasks as coloured squares.

import { $, make } from "./elements.js";
import { isOwners, look } from "./swarm.js";

const PLACES = ["zone", "rack", "region", "datacenter", "room"];
const AVAILABLE = { active: "", pause: "takes no new tasks", drain: "drained" };
const MARKS = [undefined, "drain", "lose"];

export class Nodes {
  constructor(swarm, { chooseTask, chooseNode, suppose }) {
    this.swarm = swarm;
    this.cards = new Map();
    this.squares = new Map();
    this.groups = new Map();
    this.select = $("group");
    this.select.addEventListener("change", () => {
      this.chosen = this.select.value;
      this.drawAll();
    });
    const area = document.querySelector("main");
    area.addEventListener("click", (event) => {
      const card = event.target.closest(".node[data-id]");
      if (document.body.classList.contains("supposing")) {
        if (card) {
          const next = MARKS[(MARKS.indexOf(card.dataset.suppose) + 1) % MARKS.length];
          if (next) card.dataset.suppose = next;
          else delete card.dataset.suppose;
          suppose();
        }
        return;
      }
      const square = event.target.closest("button.task");
      if (square) chooseTask(square.dataset.id);
      else if (card) chooseNode(card.dataset.id);
    });
    area.addEventListener("keydown", (event) => this.step(event));
  }

  /** Tab goes from node to node; arrow keys move between a node's name and its tasks. */
  step(event) {
    const move = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
    const card = event.target.closest?.(".node");
    if (!move || !card) return;
    const buttons = [...card.querySelectorAll("button")];
    const next = buttons[buttons.indexOf(event.target) + move];
    if (!next) return;
    event.preventDefault();
    event.target.tabIndex = -1;
    next.tabIndex = 0;
    next.focus();
  }

  drawAll() {
    this.offerGroups();
    this.cards.clear();
    this.squares.clear();
    this.groups.clear();
    $("nodes").replaceChildren();
    $("waiting").querySelector(".tasks").replaceChildren();
    const nodes = [...this.swarm.node.values()].sort((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }));
    for (const node of nodes) this.drawNode(node.id);
    const tasks = [...this.swarm.task.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
    this.drawTasks(tasks.map((task) => task.id));
  }

  /** Offers the labels by which nodes can be grouped; true if the nodes must be grouped anew. */
  offerGroups() {
    const labels = new Set();
    for (const node of this.swarm.node.values()) Object.keys(node.labels).filter(isOwners).forEach((label) => labels.add(label));
    const offered = ["", ...[...labels].sort()];
    if (offered.join("\n") === this.offered) return false;
    this.offered = offered.join("\n");
    const before = this.select.value;
    const chosen = this.chosen ?? PLACES.find((label) => labels.has(label)) ?? "";
    this.select.replaceChildren(...offered.map((label) => make("option", { value: label }, label || "(nothing)")));
    this.select.value = labels.has(chosen) ? chosen : "";
    this.select.parentNode.hidden = !labels.size;
    return this.select.value !== before;
  }

  groupOf(node) {
    const label = this.select.value;
    const name = label ? `${label} ${node.labels[label] ?? "(none)"}` : "";
    let group = this.groups.get(name);
    if (!group) {
      group = make("div", { className: "group" }, name ? make("h3", {}, name) : null);
      this.groups.set(name, group);
      const later = [...this.groups.keys()].sort((a, b) => a.localeCompare(b, undefined, { numeric: true }));
      $("nodes").insertBefore(group, this.groups.get(later[later.indexOf(name) + 1]) ?? null);
    }
    return group;
  }

  drawNode(id) {
    const node = this.swarm.node.get(id);
    let card = this.cards.get(id);
    if (!node) {
      card?.remove();
      this.cards.delete(id);
      return;
    }
    if (!card) {
      card = make("div", { className: "node" }, make("h3", {}, make("button", { type: "button" })), make("small"), make("div", { className: "tasks" }));
      card.dataset.id = id;
      this.cards.set(id, card);
    }
    const group = this.groupOf(node);
    if (card.parentNode !== group) group.append(card);
    const { leader, reach = {} } = this.swarm.status;
    const role = id === leader ? "leader" : node.role;
    const facts = [role, node.state === "ready" ? "" : node.state, AVAILABLE[node.availability]];
    if (reach[id] === "unreachable") facts.push("does not answer");
    card.className = `node ${node.state === "ready" ? "" : "down"} ${node.availability === "active" ? "" : "drained"}`;
    card.children[0].firstChild.textContent = node.name;
    card.children[1].textContent = facts.filter(Boolean).join(" · ");
    card.children[1].title = node.message;
  }

  drawTasks(ids) {
    for (const id of ids) this.drawTask(id);
    $("waiting").hidden = !$("waiting").lastElementChild.firstChild;
  }

  drawTask(id) {
    const task = this.swarm.task.get(id);
    let square = this.squares.get(id);
    if (!task) {
      square?.remove();
      this.squares.delete(id);
      return;
    }
    const card = this.cards.get(task.node) ?? $("waiting");
    const place = card.lastElementChild;
    if (!square) {
      square = make("button", { type: "button" });
      square.dataset.id = id;
      this.squares.set(id, square);
    }
    if (square.parentNode !== place) {
      square.tabIndex = card.dataset.id || place.firstChild ? -1 : 0;
      place.append(square);
    }
    const service = this.swarm.service.get(task.service);
    const old = service && task.spec !== service.spec ? " old" : "";
    const mine = document.body.dataset.service === task.service ? " mine" : "";
    const leaving = square.classList.contains("leaving") ? " leaving" : ""; // supposed to stop
    square.className = `task ${look(task)}${old}${mine}${leaving}`;
    square.title = `${this.swarm.label(task)}: ${task.state}${task.error ? ` – ${task.error}` : ""}`;
  }

  /** Marks the tasks of a service. */
  mark(service) {
    for (const [id, square] of this.squares) {
      square.classList.toggle("mine", this.swarm.task.get(id)?.service === service);
    }
  }

  /** The nodes that are supposed to be drained or lost, as a query. */
  supposed() {
    const query = new URLSearchParams();
    for (const [id, card] of this.cards) if (card.dataset.suppose) query.append(card.dataset.suppose, id);
    return query;
  }

  forgetSupposed() {
    for (const card of this.cards.values()) delete card.dataset.suppose;
  }
}
