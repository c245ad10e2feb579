// Pages through a list whose API continues after an entry. Only one page is requested and drawn at a time.

import { h } from "./dom.js";
import { count } from "./format.js";
import { button } from "./widgets.js";

/** @template Position Where a page begins, such as the last name of the page before. */
export class Pager {
  /** @type {Position[]} */
  #starts = [];

  /**
   * @param {number} size The number of rows on a full page.
   * @param {() => unknown} onTurn Loads the new page.
   */
  constructor(size, onTurn) {
    this.size = size;
    this.onTurn = onTurn;
  }

  /** Where the present page begins. `undefined` on the first page. */
  get after() {
    return this.#starts.at(-1);
  }

  /** Goes to the first page, without loading it. */
  reset() {
    this.#starts = [];
  }

  /**
   * The buttons below a list. A list with a single page has none.
   * @param {{ shown: number, next?: Position | null, total?: number }} page `next` is missing on the last page.
   */
  controls({ shown, next, total }) {
    const number = this.#starts.length;
    const isLast = next === undefined || next === null;
    if (number === 0 && isLast) return null;
    // The buttons of the old page stay until the new one has loaded. A second click must lead to the same page.
    const before = this.#starts;
    const turn = (/** @type {Position[]} */ starts) => {
      this.#starts = starts;
      this.onTurn();
    };
    const first = number * this.size;
    const range = shown > 0 ? `${count(first + 1)}–${count(first + shown)}` : "No more entries";
    return h(
      "div",
      { class: "pager", key: "pager" },
      h("span", { class: "muted" }, range, shown > 0 && total !== undefined && ` of ${count(total)}`),
      button("", () => turn(before.slice(0, -1)), {
        icon: "left",
        small: true,
        label: "Previous page",
        disabled: number === 0,
      }),
      button("", () => isLast || turn([...before, next]), {
        icon: "right",
        small: true,
        label: "Next page",
        disabled: isLast,
      }),
    );
  }
}
