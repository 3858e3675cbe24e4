// Keyboard focus. A list of buttons is one tab stop, as in WAI-ARIA's toolbar pattern, so that its
// length does not matter to somebody who wants to get past it.

const BUTTON = "button:not([hidden])";
const PAGE_ROWS = 10;

const lists = new Map(); // container -> its ArrowList

/**
 * Moves the focus between the rows of `container` with Up and Down, and within a row with Left and
 * Right. Its buttons need a unique `data-id`, by which they are recognized after being redrawn,
 * and a `tabIndex` of -1.
 */
export class ArrowList {
  constructor(container, rowSelector) {
    this.container = container;
    this.rowSelector = rowSelector;
    this.currentId = ""; // the button that had the focus last
    this.nearbyIds = []; // the buttons that take its place if it disappears, the closest first
    this.isInView = true; // false once the user has scrolled away from that button
    this.observer = new IntersectionObserver((entries) => (this.isInView = entries.at(-1).isIntersecting));
    lists.set(container, this);
    container.addEventListener("keydown", (event) => this.step(event));
    container.addEventListener("focusin", ({ target }) => {
      if (!target.closest(rowSelector)) return;
      this.currentId = target.dataset.id;
      this.moveTabStop(target);
      this.observer.disconnect();
      this.observer.observe(target);
    });
  }

  find(condition = "") {
    return this.container.querySelector(`${this.rowSelector} ${BUTTON}${condition}`);
  }

  get current() {
    return this.currentId ? this.find(`[data-id="${CSS.escape(this.currentId)}"]`) : null;
  }

  /** Returns the buttons in the row of `button`, and the first button of every row. */
  around(button) {
    const rows = [...this.container.querySelectorAll(this.rowSelector)];
    return {
      cells: [...button.closest(this.rowSelector).querySelectorAll(BUTTON)],
      heads: rows.map((row) => row.querySelector(BUTTON)).filter(Boolean),
    };
  }

  step(event) {
    const { target } = event;
    const isShortcut = event.altKey || event.ctrlKey || event.metaKey; // the browser's, such as Back
    if (isShortcut || !target.closest(this.rowSelector)) return;
    const { cells, heads } = this.around(target);
    const [column, row] = [cells.indexOf(target), heads.indexOf(cells[0])];
    const targets = {
      ArrowLeft: cells[column - 1],
      ArrowRight: cells[column + 1],
      ArrowUp: heads[row - 1],
      ArrowDown: heads[row + 1],
      PageUp: heads[row - PAGE_ROWS] ?? heads[0],
      PageDown: heads[row + PAGE_ROWS] ?? heads.at(-1),
      Home: column ? cells[0] : heads[0],
      End: column ? cells.at(-1) : heads.at(-1),
    };
    if (!Object.hasOwn(targets, event.key)) return;
    event.preventDefault();
    targets[event.key]?.focus();
  }

  /** Calls `change`, which may move, replace or remove buttons. The list keeps a tab stop, and
   * keeps the focus if it has it. */
  redraw(change) {
    const { container, current } = this;
    const focused = document.activeElement;
    const hasFocus = focused === current || focused === container;
    const isWatched = hasFocus && this.isInView && focused.matches(":focus-visible");
    if (current) {
      const { cells, heads } = this.around(current);
      this.nearbyIds = [...othersByDistance(cells, current), ...othersByDistance(heads, cells[0])]
        .map((button) => button.dataset.id);
    }
    change();
    this.moveTabStop(this.current ?? this.find());
    // Focusing forces a layout, which is slow with thousands of tasks.
    if (hasFocus && document.activeElement !== this.tabStop) this.focus({ preventScroll: !isWatched });
  }

  /** Focuses the current button, or else the closest one that is left, or else the empty list. */
  focus(options) {
    const target = this.current ?? this.closest() ?? this.find();
    if (!target) this.container.tabIndex = -1;
    (target ?? this.container).focus(options);
    if (target) this.container.removeAttribute("tabindex");
  }

  closest() {
    const buttons = this.container.querySelectorAll(`${this.rowSelector} ${BUTTON}`);
    const byId = new Map([...buttons].map((button) => [button.dataset.id, button]));
    return byId.get(this.nearbyIds.find((id) => byId.has(id)));
  }

  moveTabStop(button) {
    if (this.tabStop) this.tabStop.tabIndex = -1;
    this.tabStop = button;
    if (button) button.tabIndex = 0;
  }
}

/** The items after `item`, followed by those before it in reverse order. */
function othersByDistance(items, item) {
  const index = items.indexOf(item);
  return [...items.slice(index + 1), ...items.slice(0, index).reverse()];
}

/** Returns a function that puts the focus back where it is now, or nearby if that row is gone. */
export function rememberFocus() {
  const focused = document.activeElement;
  const list = [...lists].find(([container]) => container.contains(focused))?.[1];
  if (list) return () => list.focus();
  if (focused !== document.body) return () => focused.focus();
  return () => document.querySelector("nav [aria-current]").focus({ preventScroll: true });
}
