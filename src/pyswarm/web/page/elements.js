// Creates elements. Text of the swarm's users only ever becomes text, never markup.

export const $ = (id) => document.getElementById(id);

/** make("li", {className: "x"}, "text", child, …) */
export function make(tag, properties = {}, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children.filter((child) => child !== null && child !== undefined));
  return element;
}

/** A moment in seconds since the epoch, as the viewer's clock shows it; with the day, unless today. */
export function moment(seconds) {
  const date = new Date(seconds * 1000);
  const isToday = date.toDateString() === new Date().toDateString();
  return make("time", { dateTime: date.toISOString(), title: date.toLocaleString() },
    isToday ? date.toLocaleTimeString() : date.toLocaleString());
}

/** "1 task", "2 tasks" */
export const counted = (number, what) => `${number} ${what}${number === 1 ? "" : "s"}`;
