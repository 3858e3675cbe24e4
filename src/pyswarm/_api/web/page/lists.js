// The tables of networks, secrets, configs, custom objects, locks and credentials, polled while shown.

import { $, ask, make, moment, update } from "./elements.js";

const POLL_MS = 3000;

export const TITLES = new Map([
  ["networks", "Networks"], ["secrets", "Secrets"], ["configs", "Configs"],
  ["objects", "Custom objects"], ["locks", "Locks"], ["credentials", "Credentials"],
]);

export class Lists {
  constructor() {
    this.kind = "";
    this.latestRequest = 0;
  }

  /** Shows the table of a kind; "" shows none. */
  show(kind) {
    this.kind = kind;
    $("list").hidden = !kind;
    $("list").replaceChildren();
    this.refresh();
  }

  async refresh() {
    clearTimeout(this.timer);
    const request = ++this.latestRequest;
    if (!this.kind) return;
    const search = $("search").value.trim();
    const content = await ask(`list/${this.kind}?${new URLSearchParams({ search })}`).then(
      (result) => this.table(result, search), (error) => [make("p", { className: "reason" }, error.message)]);
    if (request !== this.latestRequest) return;
    update($("list"), make("div", { className: "heading" }, make("h2", {}, TITLES.get(this.kind))), ...content);
    this.timer = setTimeout(() => this.refresh(), POLL_MS);
  }

  table({ columns, rows, total }, search) {
    const noun = TITLES.get(this.kind).toLowerCase();
    if (!total) {
      return [make("p", { className: "empty" }, search ? `No ${noun} match the search.` : `There are no ${noun}.`)];
    }
    const cell = (value, index) => make("td", { dataset: { column: columns[index] } },
      value === "" ? null : typeof value === "number" ? moment(value) : make("span", {}, value));
    return [
      make("div", { className: "card" }, make("table", {},
        make("thead", {}, make("tr", {}, ...columns.map((name) => make("th", { scope: "col" }, name)))),
        make("tbody", {}, ...rows.map((row) => make("tr", {}, ...row.map(cell)))))),
      total > rows.length
        ? make("p", { className: "empty" }, `Showing ${rows.length} of ${total}. Search to find the others.`) : null,
    ];
  }
}
