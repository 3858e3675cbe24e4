// Creates elements and formats values. Users' strings only ever become text, never markup.

export const $ = (id) => document.getElementById(id);

/** make("li", {className: "x", dataset: {id}}, "text", child, …); null children are skipped. */
export function make(tag, { dataset, ...properties } = {}, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  Object.assign(element.dataset, dataset);
  element.append(...children.filter((child) => child !== null && child !== undefined));
  return element;
}

/** Replaces an element's children only if they differ, which keeps the selection and the focus. */
export function update(element, ...children) {
  const wanted = make("div", {}, ...children);
  const present = [...element.childNodes];
  const same = present.length === wanted.childNodes.length
    && present.every((child, index) => child.isEqualNode(wanted.childNodes[index]));
  if (!same) element.replaceChildren(...wanted.childNodes);
}

/** A time in seconds since the epoch, in the viewer's time zone; with the date unless it is today. */
export function moment(seconds) {
  const date = new Date(seconds * 1000);
  const isToday = date.toDateString() === new Date().toDateString();
  return make("time", { dateTime: date.toISOString(), title: date.toLocaleString() },
    isToday ? date.toLocaleTimeString() : date.toLocaleString());
}

/** "45 s", "3 min", "2 h", "5 days" */
export function duration(seconds) {
  const units = [[86400, "days"], [3600, "h"], [60, "min"]];
  const [size, unit] = units.find(([one]) => seconds >= 2 * one) ?? [1, "s"];
  return `${Math.max(Math.floor(seconds / size), 0)} ${unit}`;
}

/** "1 task", "2 tasks" */
export const counted = (number, what) => `${number} ${what}${number === 1 ? "" : "s"}`;

export const badge = (text, tone = "") => make("span", { className: `badge ${tone}` }, text);

export const byName = new Intl.Collator(undefined, { numeric: true }).compare;

/** A bar that shows how much of a node's resource is reserved. */
export function bar([kind, offered], reserved, inFull = false) {
  const name = { cpu: "CPUs", memory: "Memory" }[kind] ?? kind.replace("generic:", "");
  const show = (amount) => (kind === "memory" ? bytes(amount) : round(kind === "cpu" ? amount / 1e9 : amount));
  const text = inFull
    ? `${show(reserved)} reserved of ${show(offered)}, ${show(Math.max(offered - reserved, 0))} available`
    : `${reserved ? show(reserved) : 0} / ${show(offered)}`;
  const meter = make("progress", { max: offered, value: reserved, ariaLabel: `${name} reserved` });
  meter.classList.toggle("full", reserved >= 0.9 * offered);
  return make("div", { className: "bar" }, make("span", {}, inFull ? name : `${name} reserved`), make("span", {}, text), meter);
}

const round = (number) => String(Number(number.toFixed(number < 10 ? 2 : 1)));

function bytes(size) {
  const power = Math.min(Math.floor(Math.log2(size || 1) / 10), 4);
  return `${round(size / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const ASK_MS = 20000;

/** Fetches JSON from the server. Throws an Error with the server's message. */
export async function ask(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(ASK_MS) }).catch(() => {
    throw new Error("The dashboard's server does not answer.");
  });
  const data = await answer.json();
  if (!answer.ok) throw new Error(data.message);
  return data;
}
