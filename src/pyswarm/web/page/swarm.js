// The state of the swarm as the server sends it: all rows once, then those that changed.

export const RUNNING = "running";
const COMING = new Set(["assigned", "accepted", "preparing", "ready", "starting"]);
const FAILED = new Set(["failed", "rejected", "orphaned"]);

/** The class of a task's state, which its colour follows. */
export function look(task) {
  if (FAILED.has(task.state) || task.retries) return "failed"; // one that waits for its next try, too
  if (task.wanted === "shutdown" || task.wanted === "remove") return "ending";
  if (task.state === RUNNING) return RUNNING;
  return COMING.has(task.state) ? "coming" : task.state === "complete" ? RUNNING : "waiting";
}

/** Whether a label of a node is its owner's, not one of pyswarm's own. */
export const isOwners = (label) => !label.startsWith("pyswarm.");

export class Swarm {
  constructor() {
    this.node = new Map();
    this.service = new Map();
    this.task = new Map();
    this.status = {};
    this.running = new Map(); // id of a service -> number of its running tasks that shall run
    this.present = new Map(); // id of a service -> number of its tasks that shall run
  }

  /** Replaces everything. */
  load(rows) {
    for (const kind of ["node", "service", "task"]) {
      this[kind] = new Map(rows[kind].map((row) => [row.id, row]));
    }
    this.status = rows.status;
    this.ahead = rows.now - Date.now() / 1000;
    this.running = new Map();
    this.present = new Map();
    for (const task of this.task.values()) this.count(task, 1);
  }

  /** Applies changes; returns the ids of all changed rows by kind. */
  change(rows) {
    const touched = { node: new Set(), service: new Set(), task: new Set() };
    for (const kind of ["node", "service", "task"]) {
      for (const row of rows[kind] ?? []) {
        if (kind === "task") this.move(this.task.get(row.id), row, touched);
        this[kind].set(row.id, row);
        touched[kind].add(row.id);
      }
      for (const id of rows.gone?.[kind] ?? []) {
        if (kind === "task") this.move(this.task.get(id), undefined, touched);
        this[kind].delete(id);
        touched[kind].add(id);
      }
    }
    return touched;
  }

  move(before, after, touched) {
    for (const [task, sign] of [[before, -1], [after, 1]]) {
      if (!task) continue;
      this.count(task, sign);
      touched.service.add(task.service);
    }
  }

  count(task, sign) {
    const state = look(task);
    if (state !== "ending") add(this.present, task.service, sign);
    if (state === RUNNING) add(this.running, task.service, sign);
  }

  /** The swarm's time in seconds since the epoch, whatever the viewer's clock says. */
  now() {
    return Date.now() / 1000 + this.ahead;
  }

  /** The name of a task: web.3, or web.node-2 in a global service. */
  label(task) {
    const service = this.service.get(task.service)?.name;
    return task.slot || !service ? task.name : `${service}.${this.node.get(task.node)?.name ?? task.node}`;
  }

  /** How many tasks a service should have; a global one has a task on each node that takes any. */
  wanted(service) {
    return service.wanted ?? this.present.get(service.id) ?? 0;
  }
}

const add = (counts, id, number) => counts.set(id, (counts.get(id) ?? 0) + number);
