// Shows a value as text, as JSON or as bytes.
//
// Invariants:
// - Only one page of a value is drawn. A page has at most PAGE_ROWS rows, and about PAGE_CHARACTERS characters.

import { hex, toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { userText } from "../lib/text.js";
import { button, notice } from "../lib/widgets.js";
import { coloured, indented, isJsonDocument, jsonProblem } from "./json.js";
import { masked, maskedText } from "./sealed.js";

/** @typedef {'text' | 'json' | 'bytes'} Format */
/** @typedef {{ count: number, draw: (page: number) => import('../lib/dom.js').Content }} Pages */

const PAGE_ROWS = 300;
const PAGE_CHARACTERS = 16_000;
const BYTES_IN_ROW = 16;

/**
 * @param {Uint8Array} value
 * @returns {Format}
 */
export function bestFormat(value) {
  const text = toText(value);
  if (text === null || text.includes("\0")) return "bytes";
  return isJsonDocument(text) ? "json" : "text";
}

/**
 * Splits a value into pages. This reads the whole value, so keep the result.
 * @param {Uint8Array} value
 * @param {Format} format
 * @returns {Pages}
 */
export function paginate(value, format) {
  const single = (/** @type {import('../lib/dom.js').Content} */ content) => ({
    count: 1,
    draw: () => h("div", { class: "card-body" }, content),
  });
  if (value.length === 0) return single(h("p", { class: "muted" }, "The value is empty."));
  if (format === "bytes") return bytePages(value);
  const stored = toText(value);
  if (stored === null) return single(notice("info", "The value is not UTF-8. Open it as bytes."));
  const text = masked(stored);
  if (format === "text") return textPages(text, maskedText);
  const problem = jsonProblem(stored);
  return problem
    ? single(notice("info", "The value is not JSON: ", userText(problem)))
    : textPages(indented(text), coloured);
}

/**
 * @param {Pages} pages
 * @param {number} wanted
 * @param {(page: number) => unknown} turn
 */
export function viewer({ count, draw }, wanted, turn) {
  const page = Math.min(wanted, count - 1);
  return [
    h("div", { class: "code", key: `page ${page}`, tabindex: 0, role: "group", "aria-label": "Value" }, draw(page)),
    count > 1 &&
      h(
        "div",
        { class: "pager" },
        h("span", { class: "muted" }, `Part ${page + 1} of ${count}`),
        button("", () => turn(page - 1), { icon: "left", small: true, label: "Previous part", disabled: page === 0 }),
        button("", () => turn(page + 1), {
          icon: "right",
          small: true,
          label: "Next part",
          disabled: page === count - 1,
        }),
      ),
  ];
}

/**
 * A line of a hex dump: the bytes, and those that are ASCII as characters.
 * @param {Uint8Array} bytes
 */
export function dumpLine(bytes) {
  const characters = String.fromCharCode(...bytes).replace(/[^ -~]/g, "·");
  return `${Array.from(bytes, hex)
    .join(" ")
    .padEnd(3 * BYTES_IN_ROW)} ${characters}`;
}

/**
 * @param {Uint8Array} bytes
 * @returns {Uint8Array[]}
 */
export function byteRows(bytes) {
  const length = Math.ceil(bytes.length / BYTES_IN_ROW);
  return Array.from({ length }, (_, row) => bytes.subarray(row * BYTES_IN_ROW, (row + 1) * BYTES_IN_ROW));
}

/**
 * @param {Uint8Array} value
 * @returns {Pages}
 */
function bytePages(value) {
  const pageBytes = 256 * BYTES_IN_ROW;
  const draw = (/** @type {number} */ page) =>
    byteRows(value.subarray(page * pageBytes, (page + 1) * pageBytes)).map((bytes, at) => {
      const offset = (page * pageBytes + at * BYTES_IN_ROW).toString(16).padStart(6, "0");
      return h("div", { class: "line dump", "data-number": offset }, h("span", null, dumpLine(bytes)));
    });
  return { count: Math.ceil(value.length / pageBytes), draw };
}

/**
 * @param {string} text
 * @param {(line: string) => import('../lib/dom.js').Content} drawLine
 * @returns {Pages}
 */
function textPages(text, drawLine) {
  /** @type {{ start: number, end: number, firstLine: number }[]} */
  const pages = [];
  for (let start = 0, line = 1; start < text.length;) {
    const window = text.slice(start, start + PAGE_CHARACTERS).replace(/[\ud800-\udbff]$/u, "");
    const lines = window.split("\n", PAGE_ROWS + 1);
    // The last line may go on behind the window. Only a line that fills the whole window is cut.
    const whole = lines.slice(0, -1);
    const fits = start + window.length === text.length && lines.length <= PAGE_ROWS;
    const end = start + (fits || whole.length === 0 ? window.length : whole.join("\n").length + 1);
    pages.push({ start, end, firstLine: line });
    [start, line] = [end, line + whole.length];
  }
  const draw = (/** @type {number} */ page) => {
    const { start, end, firstLine } = pages[page];
    const lines = text.slice(start, end).replace(/\n$/, "").split("\n");
    return lines.map((line, at) =>
      h("div", { class: "line", "data-number": firstLine + at }, h("span", null, drawLine(line))),
    );
  };
  return { count: pages.length, draw };
}
