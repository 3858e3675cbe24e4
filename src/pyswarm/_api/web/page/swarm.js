// The state of the swarm as the server sends it: all rows once, then the rows that changed.

const KINDS = ["node", "service", "task"];
const SILENCE_S = 10; // the server sends its status every 2 s

const TONES = {
  running: "running", complete: "ending", shutdown: "ending", remove: "ending", unknown: "unknown",
  assigned: "coming", accepted: "coming", preparing: "coming", ready: "coming", starting: "coming",
  failed: "failed", rejected: "failed", orphaned: "failed",
};

/** The CSS class that gives a task's state its colour. */
export const toneOf = (state) => TONES[state] ?? "waiting";

/** Whether a node's label was set by a user, rather than by pyswarm. */
export const isUserLabel = (label) => !label.startsWith("pyswarm.");

export const labelsOf = (node) =>
  Object.entries(node.labels).filter(([name]) => isUserLabel(name)).map((pair) => pair.join("="));

export class Swarm {
  constructor() {
    for (const kind of KINDS) this[kind] = new Map();
    this.status = null;
    this.failure = ""; // why the server cannot be reached, or cannot read the swarm
    this.clockOffset = 0; // how many seconds the server's clock is ahead of the viewer's
    this.reserved = new Map(); // id of a node -> kind of resource -> amount
  }

  /** Replaces everything. */
  load(rows) {
    for (const kind of KINDS) this[kind] = new Map(rows[kind].map((row) => [row.id, row]));
    this.status = rows.status;
    this.failure = "";
    this.clockOffset = rows.now - Date.now() / 1000;
    this.reserved = new Map();
    for (const task of this.task.values()) this.reserve(task, 1);
  }

  /** Applies changes; returns the ids of all affected rows by kind. */
  change(rows) {
    const touched = { node: new Set(), service: new Set(), task: new Set() };
    for (const kind of KINDS) {
      const gone = (rows.gone?.[kind] ?? []).map((id) => [id, undefined]);
      for (const [id, row] of [...(rows[kind] ?? []).map((one) => [one.id, one]), ...gone]) {
        const old = this[kind].get(id);
        if (row) this[kind].set(id, row);
        else this[kind].delete(id);
        touched[kind].add(id);
        if (kind === "task") this.moveTask(old, row, touched);
        else if (old && row && (kind === "node" ? old.state !== row.state : `${old.outdated}` !== `${row.outdated}`)) {
          for (const task of this.task.values()) if (task[kind] === id) touched.task.add(task.id);
        }
      }
    }
    return touched;
  }

  moveTask(before, after, touched) {
    for (const [task, sign] of [[before, -1], [after, 1]]) {
      if (!task) continue;
      this.reserve(task, sign);
      touched.service.add(task.service);
      if (task.reserves.length) touched.node.add(task.node);
    }
  }

  reserve(task, sign) {
    for (const [kind, amount] of task.reserves) {
      if (!this.reserved.has(task.node)) this.reserved.set(task.node, new Map());
      this.reserved.get(task.node).set(kind, this.reservedOn(task.node, kind) + sign * amount);
    }
  }

  reservedOn(node, kind) {
    return this.reserved.get(node)?.get(kind) ?? 0;
  }

  /** The server's time in seconds since the epoch, whatever the viewer's clock says. */
  now() {
    return Date.now() / 1000 + this.clockOffset;
  }

  /** Whether the server has not reported for so long that it may have hung or vanished. */
  get isSilent() {
    return Boolean(this.status) && this.now() - this.status.at > SILENCE_S;
  }

  /** Whether the rows may be outdated, so that they must not be presented as current. */
  get isStale() {
    return Boolean(this.failure) || this.isSilent || !this.status?.leader;
  }

  /** The time of the state that is shown. */
  get shownAt() {
    return this.status.stale_since || this.status.at;
  }

  /** Whether a task's state is only the last one known, because its node or the leader is gone. */
  isUnknown(task) {
    return this.isStale || (Boolean(task.node) && this.node.get(task.node)?.state !== "ready");
  }

  tone(task) {
    if (this.isUnknown(task)) return "unknown";
    if (task.retries) return "failed"; // it waits for its next attempt
    const isStopping = task.wanted === "shutdown" || task.wanted === "remove";
    return isStopping ? "ending" : toneOf(task.state);
  }

  /** A task's state in words: "running", or "was running" if that is no longer known. */
  describe(task) {
    if (this.isUnknown(task)) return `was ${task.state}`;
    if (task.retries) return "waiting to restart";
    return this.tone(task) === "ending" ? "stopping" : task.state;
  }

  /** The name of a task: web.3, or just web in a global service. */
  label(task) {
    const isNumbered = task.slot || this.service.get(task.service)?.mode === "replicated-job";
    return isNumbered ? `${task.name}.${task.slot}` : task.name;
  }
}
