// All keys in byte order, or those that match a search. It also reaches keys that are not paths.
//
// A search that begins with "/" is a prefix, which the member answers at once. Another search matches any part of a
// name, so the browser must read the names.
//
// Invariants:
// - One page reads at most SCAN_KEYS_MAX names, and no values.
// - A search that needed more than one request is not repeated at each revision.

import { read } from "../lib/api.js";
import { bytesOf, compareBytes, prefixEnd, successor, toBytes, field } from "../lib/bytes.js";
import { h, render } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { readable } from "../lib/rights.js";
import { plainText, userText } from "../lib/text.js";
import { button, loading } from "../lib/widgets.js";
import { keyHref } from "./paths.js";

/** @typedef {{ keys: Uint8Array[], next: Uint8Array | null, scanned: number }} Found */

const PAGE_SIZE = 50;
const SCAN_STEP = 2000;
const SCAN_KEYS_MAX = 200_000;

export class KeyList {
  element = h("div", { class: "browser-scroll" });
  #search = "";
  /** @type {Uint8Array[]} */
  #starts = [];
  /** @type {Found | null} */
  #found = null;
  /** @type {Uint8Array | null} */
  #selected = null;
  #reload;

  /** @param {() => unknown} reload Must lead to a call of `load`. */
  constructor(reload) {
    this.#reload = reload;
  }

  /**
   * @param {string} search
   * @param {Uint8Array | null} selected
   */
  select(search, selected) {
    if (search !== this.#search) [this.#search, this.#starts, this.#found] = [search, [], null];
    this.#selected = selected;
    this.#draw();
  }

  /** Makes the next load repeat even a long search. */
  forget() {
    this.#found = null;
  }

  /** @param {AbortSignal} signal */
  async load(signal) {
    if (this.#found && this.#found.scanned > SCAN_STEP) return;
    const onProgress = (/** @type {number} */ scanned) =>
      this.#found || render(this.element, h("p", { class: "loading muted" }, `Searched ${plural(scanned, "key")}…`));
    this.#found = await find(this.#search, this.#starts.at(-1) ?? new Uint8Array(), signal, onProgress);
    this.#draw();
  }

  #draw() {
    if (!this.#found) return render(this.element, loading());
    const { keys, next, scanned } = this.#found;
    const starts = this.#starts;
    const turn = (/** @type {Uint8Array[]} */ to) => () => {
      [this.#starts, this.#found, this.element.scrollTop] = [to, null, 0];
      this.#reload();
    };
    const link = (/** @type {Uint8Array} */ key) => {
      const isOpen = this.#selected !== null && compareBytes(key, this.#selected) === 0;
      return h(
        "li",
        { key: key.join() },
        h("a", { href: keyHref(key), "aria-current": isOpen && "true" }, userText(key)),
      );
    };
    const isLong = scanned > SCAN_STEP;
    render(
      this.element,
      keys.length > 0
        ? h("ul", { class: "key-list", "aria-label": "Keys" }, keys.map(link))
        : h(
            "p",
            { class: "loading muted" },
            next ? "No match so far. The next page searches further." : "No key matches.",
          ),
      (next || starts.length > 0 || isLong) &&
        h(
          "div",
          { class: "pager" },
          h("span", { class: "muted" }, isLong ? `Searched ${plural(scanned, "key")}` : `Page ${starts.length + 1}`),
          isLong && button("", turn(starts), { icon: "history", small: true, label: "Search again", key: "again" }),
          button("", turn(starts.slice(0, -1)), {
            icon: "left",
            small: true,
            label: "Previous page",
            disabled: starts.length === 0,
          }),
          button("", turn(next ? [...starts, next] : starts), {
            icon: "right",
            small: true,
            label: "Next page",
            disabled: !next,
          }),
        ),
    );
  }
}

/**
 * @param {string} search
 * @param {Uint8Array} from
 * @param {AbortSignal} signal
 * @param {(scanned: number) => unknown} onProgress
 * @returns {Promise<Found>}
 */
async function find(search, from, signal, onProgress) {
  const prefix = toBytes(search.startsWith("/") ? search : "");
  const part = prefix.length > 0 ? "" : search.toLowerCase();
  const wanted = { start: later(prefix, from), end: prefixEnd(prefix) };
  /** @type {Uint8Array[]} */
  const keys = [];
  let scanned = 0;
  for (const range of (await readable(signal)).ranges) {
    const end = earlierEnd(range.end, wanted.end);
    let start = later(range.start, wanted.start);
    while (end.length === 0 || compareBytes(start, end) < 0) {
      if (scanned >= SCAN_KEYS_MAX) return { keys, next: start, scanned };
      const request = {
        ...field("start", start),
        ...field("end", end),
        keys_only: true,
        limit: part ? SCAN_STEP : PAGE_SIZE + 1,
      };
      const { kvs, more } = await read("kv/range", request, { signal });
      for (const kv of kvs) {
        scanned += 1;
        if (!(kv.key ?? plainText(bytesOf(kv, "key"), 4096)).toLowerCase().includes(part)) continue;
        if (keys.length === PAGE_SIZE) return { keys, next: bytesOf(kv, "key"), scanned };
        keys.push(bytesOf(kv, "key"));
      }
      if (!more) break;
      start = successor(bytesOf(kvs.at(-1), "key"));
      onProgress(scanned);
    }
  }
  return { keys, next: null, scanned };
}

/** @type {(a: Uint8Array, b: Uint8Array) => Uint8Array} */
const later = (a, b) => (compareBytes(a, b) > 0 ? a : b);
/** @type {(a: Uint8Array, b: Uint8Array) => Uint8Array} */
const earlierEnd = (a, b) => (b.length === 0 || (a.length > 0 && compareBytes(a, b) < 0) ? a : b);
