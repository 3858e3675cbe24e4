// The live log of a task, or the combined log of a service in order of time.

import { make } from "./elements.js";
import { Stream } from "./stream.js";

const LINES_MAX = 2000;
const ESCAPES = /\x1b\[[0-9;:?]*[ -/]*[@-~]/g; // terminal colours and cursor movements

export class Log {
  /** `prefix` returns the name to show before a line, if the log has several sources. */
  constructor(path, prefix = null) {
    this.prefix = prefix;
    this.output = make("pre", { tabIndex: 0 });
    this.path = path;
  }

  /** Follows the log, unless it does so already or has reached its end. */
  follow() {
    let isRepeated = false; // after a reconnection, the server sends the last lines again
    this.source ??= new Stream(this.path, {
      opened: () => (isRepeated = true),
      lines: (lines) => {
        if (isRepeated) this.output.replaceChildren();
        isRepeated = false;
        this.add(lines);
      },
      end: ({ reason }) => {
        this.output.querySelector("em")?.remove();
        if (reason) this.output.append(make("em", {}, reason));
        this.source.close();
      },
    });
  }

  add(lines) {
    const { output } = this;
    const atEnd = output.scrollTop + output.clientHeight >= output.scrollHeight - 4;
    for (const line of lines) {
      let before = output.lastChild;
      while (this.prefix && before && before.at > line.at) before = before.previousSibling;
      const row = make("div", { at: line.at, title: new Date(line.at * 1000).toLocaleString() },
        this.prefix ? make("b", {}, `${this.prefix(line)} `) : null, `${line.text.replace(ESCAPES, "")}\n`);
      output.insertBefore(row, before ? before.nextSibling : output.firstChild);
    }
    while (output.childNodes.length > LINES_MAX) output.firstChild.remove();
    if (atEnd) output.scrollTop = output.scrollHeight;
  }

  close() {
    this.source?.close();
    this.source = null;
  }
}
