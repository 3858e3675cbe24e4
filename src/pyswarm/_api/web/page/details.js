// The panel with the details of one service, task or node.

import { warning } from "./banner.js";
import { $, ask, badge, bar, byName, counted, make, moment } from "./elements.js";
import { ArrowList, rememberFocus } from "./focus.js";
import { Log } from "./log.js";
import { nodeBadges } from "./nodes.js";
import { progress, stateBadge } from "./services.js";
import { labelsOf, toneOf } from "./swarm.js";

const REFRESH_MS = 1000; // the least time between two queries for an object that keeps changing

export class Details {
  /** `highlight` is called with the id of the service that is shown, or with "". `go` is called
   * with the path of what the user wants to see, or with "". */
  constructor(swarm, highlight, go) {
    this.swarm = swarm;
    this.highlight = highlight;
    this.panel = $("details");
    this.content = $("content");
    this.keys = new ArrowList(this.content, ".rows li"); // no object has more than one list
    this.shown = null;
    this.logs = new Map();
    $("close").addEventListener("click", () => go(""));
    this.content.addEventListener("click", (event) => {
      const { kind, id } = event.target.closest("button[data-kind]")?.dataset ?? {};
      if (kind === "log") {
        this.shown.wantsLog = true;
        this.draw();
      } else if (kind) go(`${kind}/${id}`);
    });
  }

  /** Whether the focus is in the panel, or nowhere. */
  get hasFocus() {
    return this.panel.contains(document.activeElement) || document.activeElement === document.body;
  }

  /** Shows an object, by its id or its name. A task's link may also name its service. */
  open(kind, reference, service) {
    const rows = this.swarm[kind];
    const named = rows.has(reference) || kind === "task" ? null : [...rows.values()].find((one) => one.name === reference);
    const id = named?.id ?? reference;
    if (this.shown?.kind === kind && this.shown.id === id) return;
    if (!this.shown || !this.hasFocus) this.returnFocus = rememberFocus();
    this.closeLogs();
    this.shown = { kind, id, service, path: `${kind}/${encodeURIComponent(id)}` };
    this.highlight(kind === "service" ? id : "");
    this.panel.hidden = false;
    this.panel.scrollTop = 0;
    this.content.replaceChildren(make("p", { className: "empty" }, "Loading …"));
    this.panel.focus();
    this.refresh();
  }

  close() {
    if (!this.shown) return;
    this.closeLogs();
    this.shown = null;
    const { hasFocus } = this;
    this.panel.hidden = true;
    if (hasFocus) this.returnFocus();
    this.highlight("");
  }

  closeLogs() {
    for (const log of this.logs.values()) log.close();
    this.logs.clear();
  }

  /** Refreshes the panel soon if the changes affect it. */
  changed(touched) {
    const shown = this.shown;
    if (!shown || this.timer) return;
    if (!touched.node.size && !(shown.kind === "node" ? touched.task.size : touched[shown.kind].has(shown.id))) return;
    const later = () => {
      // Redrawing would drop the selection of somebody who is copying text.
      const isSelecting = !getSelection().isCollapsed && this.panel.contains(getSelection().anchorNode);
      this.timer = isSelecting ? setTimeout(later, REFRESH_MS) : null;
      if (!isSelecting) this.refresh();
    };
    this.timer = setTimeout(later, REFRESH_MS);
  }

  async refresh() {
    const shown = this.shown;
    if (!shown) return;
    if (shown.kind !== "node") {
      await ask(shown.path).then((found) => Object.assign(shown, { found, error: "" }),
        (error) => Object.assign(shown, { error: error.message }));
    }
    if (this.shown !== shown) return;
    if (shown.kind === "service" && shown.found && shown.found.id !== shown.id) {
      this.highlight((shown.id = shown.found.id)); // it was opened by name before the feed had it
    }
    // The link outlives the task.
    if (shown.found?.service) history.replaceState(null, "", `#${shown.path}/${shown.found.service}`);
    this.draw();
  }

  draw() {
    const { shown, swarm } = this;
    if (!shown || (shown.kind !== "node" && !shown.found && !shown.error)) return;
    const scrolled = [this.panel, ...[...this.logs.values()].map((log) => log.output)]
      .map((element) => [element, element.scrollTop]);
    const focused = this.content.contains(document.activeElement) ? document.activeElement : null;
    const [heading, ...rest] = shown.kind === "node" ? this.node(shown.id)
      : shown.found ? this[shown.kind](shown.found) : this.unavailable(shown);
    const stale = warning(swarm);
    const notice = stale ? [`${stale[0]}. This is the last known state, from `, moment(swarm.shownAt), "."]
      : shown.error ? [shown.error.replace(/\.$/, ""), shown.found ? ". This is its last known state." : "."] : null;
    const parts = [heading, notice && make("p", { className: "notice" }, ...notice), ...rest];
    this.keys.redraw(() => this.content.replaceChildren(...parts.filter(Boolean)));
    for (const [name, log] of this.logs) {
      if (log.output.isConnected) continue;
      log.close();
      this.logs.delete(name);
    }
    for (const [element, top] of scrolled) element.scrollTop = top;
    if (!focused || this.content.contains(document.activeElement)) return;
    const same = [...this.content.querySelectorAll("button")].find((one) => one.dataset.id === focused.dataset.id);
    (focused.isConnected ? focused : same ?? this.panel).focus({ preventScroll: true });
  }

  unavailable({ kind, service }) {
    const row = this.swarm.service.get(service);
    return [title(kind, "Not available"), row && facts([["Service", [link("service", row.id, row.name)]]])];
  }

  task(task) {
    const service = this.swarm.service.get(task.service);
    const node = this.swarm.node.get(task.node);
    return [
      title("task", task.name),
      reason(task.error, task.original),
      facts([
        ["State", [make("span", {}, ...this.state(task.now, [task.error, task.original]))]],
        ["Service", service ? [link("service", service.id, service.name)] : []],
        ["Node", node ? [link("node", node.id, node.name)] : []],
        ["ID", [make("code", {}, task.id)]],
      ]),
      task.why && placement(task.why),
      task.earlier.length ? section("Other attempts", rows(task.earlier.map((one) =>
        link("task", one.id, ...this.state(one))))) : null,
      task.failed && section("Last output of the attempt that failed",
        this.log(task.failed, `log/${encodeURIComponent(task.failed)}`)),
      section("Log", this.log("task", `log/${encodeURIComponent(task.id)}`)),
      events(task.events),
    ];
  }

  service(found) {
    const { swarm } = this;
    const row = swarm.service.get(found.id);
    const tasks = found.tasks.map((task) => {
      const [dot, text] = this.state(task, row ? [row.problem, row.error] : []);
      return link("task", task.id, dot, make("strong", {}, task.name), text);
    });
    const failed = ["failing", "failed"].includes(row?.state) ? found.failed : null;
    const source = ({ slot }) => `${found.name}.${swarm.node.get(slot)?.name ?? slot}`;
    const log = found.more && !this.shown.wantsLog ? link("log", "", "Read the logs of all tasks")
      : this.log("service", `service-log/${encodeURIComponent(found.id)}`, source);
    const settings = found.settings.map(([name, values]) => [name, values.map((one) => make("code", {}, one))]);
    if (row?.budget) new Map(settings).get("Disruption budget")?.push(make("span", {}, row.budget));
    return [
      title(row?.stack ? `service in stack ${row.stack}` : "service", found.name,
        ...(row ? [stateBadge(swarm, row), progress(row) ? badge(progress(row)) : null] : [])),
      row && reason(row.problem, row.problem.includes(row.error) ? "" : row.error),
      row?.note && !row.problem.includes(row.note) ? make("p", {}, row.note) : null,
      ...found.waiting.map(placement),
      failed && section(`Last output of ${failed.name} before it failed`,
        this.log(failed.id, `log/${encodeURIComponent(failed.id)}`)),
      facts(settings),
      tasks.length ? section("Tasks", rows(tasks),
        found.more ? make("p", { className: "empty" }, `and ${found.more} more`) : null) : null,
      section("Combined log", log),
      events(found.events),
    ];
  }

  node(id) {
    const { swarm } = this;
    const node = swarm.node.get(id);
    if (!node) return [title("node", "Not available"), make("p", {}, "This node is not in the swarm.")];
    const tasks = [...swarm.task.values()].filter((task) => task.node === id)
      .sort((a, b) => byName(a.name, b.name) || a.slot - b.slot);
    const codes = (...values) => values.filter(Boolean).map((one) => make("code", {}, one));
    return [
      title("node", node.name, ...nodeBadges(swarm, node)),
      node.message ? reason(node.message) : null,
      facts([
        ["Address", codes(node.address)],
        ["Platform", codes(node.platform)],
        ["Availability", codes(node.availability)],
        ["Labels", codes(...labelsOf(node))],
        ["ID", codes(node.id)],
      ]),
      node.offers.length ? section("Resources",
        ...node.offers.map((offer) => bar(offer, swarm.reservedOn(id, offer[0]), true))) : null,
      section(counted(tasks.length, "task"), tasks.length ? rows(tasks.map((task) =>
        link("task", task.id, make("i", { className: `dot ${swarm.tone(task)}` }),
          make("strong", {}, swarm.label(task)), make("span", {}, swarm.describe(task))))) : null),
    ];
  }

  /** A task's state as [dot, text]. Its error is left out if one of `shownErrors` contains it. */
  state(task, shownErrors = []) {
    const text = this.swarm.isStale || this.shown.error ? task.last_known : task.text;
    const tone = text === task.text ? toneOf(task.state) : "unknown";
    const isNew = task.error && !shownErrors.some((one) => one.includes(task.error));
    return [make("i", { className: `dot ${tone}` }),
      make("span", {}, `${text}${isNew ? `: ${task.error}` : ""} · `, moment(task.at))];
  }

  /** Returns the element of a log, which stays open while the panel is redrawn. */
  log(name, path, prefix) {
    const { isStale } = this.swarm;
    if (isStale && !this.logs.has(name)) return make("p", { className: "empty" }, "Logs cannot be read at present.");
    const log = this.logs.get(name) ?? new Log(path, prefix);
    this.logs.set(name, log);
    if (isStale) log.close(); // its lines stay on the screen
    else log.follow();
    return log.output;
  }
}

const title = (kind, name, ...badges) => make("hgroup", {}, make("p", {}, kind),
  make("h2", {}, name, make("span", { className: "badges" }, ...badges)));

const link = (kind, id, ...content) => make("button", { type: "button", dataset: { kind, id } }, ...content);

const rows = (buttons) => make("div", { role: "toolbar", ariaOrientation: "vertical", ariaLabel: "Tasks" },
  make("ul", { className: "card rows" },
    ...buttons.map((button) => make("li", {}, Object.assign(button, { tabIndex: -1 })))));

const section = (heading, ...content) => make("section", {}, make("h3", {}, heading), ...content);

const reason = (text, original) => (text ? make("p", { className: "reason" }, text,
  original ? make("small", {}, `Docker clients see: ${original}`) : null) : null);

const facts = (pairs) => make("dl", {}, ...pairs.flatMap(([name, values]) => [make("dt", {}, name),
  make("dd", {}, ...(values.length ? values : [make("span", { className: "none" }, "none")]))]));

/** What each node lacks for a pending task, or how the nodes rank for a placed one. */
function placement(found) {
  if (found.lacks.length) {
    return section("What the nodes lack", make("ul", {}, ...found.lacks.map((text) => make("li", {}, text))));
  }
  if (!found.node || !found.ranking.length) return null;
  const isFirst = found.ranking.find((one) => one.chosen)?.place === 1;
  const order = isFirst ? "It ranks first among the nodes that fit:"
    : "It ranked first when the task was placed. The ranking is now:";
  return section(`Why on ${found.node}`, make("p", {}, order), make("ol", {}, ...found.ranking.map((one) =>
    make("li", { value: one.place, className: one.chosen ? "chosen" : "" }, `${one.node}: ${one.text}`))));
}

function events(found) {
  if (!found.length) return null;
  return section("Events", make("ul", { className: "events" }, ...found.map((one) =>
    make("li", {}, moment(one.at), make("span", {}, one.text)))));
}
