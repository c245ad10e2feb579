// Shows how two values differ, line by line.
//
// Invariants:
// - Time and memory are bounded. A large change appears as one removed and one added block.
// - A sealed text appears as `(sealed)`, but the stored values decide which lines differ.

import { compareBytes, toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { notice } from "../lib/widgets.js";
import { indented, isJsonDocument } from "./json.js";
import { masked, maskedText, SEALED, sealWarnings } from "./sealed.js";
import { byteRows, dumpLine } from "./viewer.js";

/** @typedef {{ sign: ' ' | '-' | '+', text: string }} Line */

/** The table of common subsequences has at most this many cells: 8 MB, filled in some milliseconds. */
const CELLS_MAX = 4_000_000;
const CONTEXT_LINES = 3;
/** For each of the three signs, so that a long removal does not hide the addition. */
const SHOWN_LINES_MAX = 200;
/** A longer line is compared in pieces, so that a change at its end is visible. */
const LINE_LENGTH_MAX = 400;

/**
 * @param {Uint8Array} before
 * @param {Uint8Array} after
 * @param {[string, string]} names What the two values are.
 */
export function diffView(before, after, names) {
  const isSame = compareBytes(before, after) === 0;
  return h(
    "div",
    { class: "diff" },
    h(
      "div",
      { class: "row diff-legend" },
      h("span", { class: "badge bad" }, `− ${names[0]}`),
      h("span", { class: "badge ok" }, `+ ${names[1]}`),
    ),
    [before, after].map((value, at) => sealWarnings(value, `“${names[at]}”`).map((text) => notice("warn", text))),
    h(
      "div",
      { class: "code", tabindex: 0, role: "group", "aria-label": "Difference" },
      isSame ? gap("The values are the same.") : rows(diffLines(...comparable(before, after))),
    ),
  );
}

/**
 * @param {Uint8Array} before
 * @param {Uint8Array} after
 * @returns {[string[], string[]]}
 */
function comparable(before, after) {
  const [a, b] = [toText(before), toText(after)];
  if (a === null || b === null) return [byteRows(before).map(dumpLine), byteRows(after).map(dumpLine)];
  if (isJsonDocument(a) && isJsonDocument(b)) {
    const [left, right] = [indented(a), indented(b)];
    if (left !== right) return [linesOf(left), linesOf(right)];
  }
  return [linesOf(a), linesOf(b)];
}

/** @param {string} text */
function linesOf(text) {
  // A sealed text counts as one character, so that it stays whole.
  const piece = new RegExp(`(?:${SEALED.source}|.){1,${LINE_LENGTH_MAX}}`, "gsu");
  const cut = (/** @type {string} */ line) => (line.length > LINE_LENGTH_MAX ? [...(line.match(piece) ?? [])] : line);
  return text === "" ? [] : text.split("\n").flatMap(cut);
}

/**
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Line[]}
 */
function diffLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head += 1;
  while (tail < shorter - head && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  const [a, b] = [before.slice(head, before.length - tail), after.slice(head, after.length - tail)];
  /** @type {(sign: Line['sign'], texts: string[]) => Line[]} */
  const marked = (sign, texts) => texts.map((text) => ({ sign, text }));
  const middle = (a.length + 1) * (b.length + 1) > CELLS_MAX ? marked("-", a).concat(marked("+", b)) : align(a, b);
  return marked(" ", before.slice(0, head)).concat(middle, marked(" ", before.slice(before.length - tail)));
}

/**
 * Keeps a longest common subsequence.
 * @param {string[]} a
 * @param {string[]} b
 */
function align(a, b) {
  const width = b.length + 1;
  const common = new Uint16Array((a.length + 1) * width);
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      const at = i * width + j;
      common[at] = a[i] === b[j] ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
    }
  }
  /** @type {Line[]} */
  const lines = [];
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (a[i] === b[j]) {
      lines.push({ sign: " ", text: a[i++] });
      j += 1;
    } else if (j === b.length || (i < a.length && common[(i + 1) * width + j] >= common[i * width + j + 1])) {
      lines.push({ sign: "-", text: a[i++] });
    } else {
      lines.push({ sign: "+", text: b[j++] });
    }
  }
  return lines;
}

/** @param {Line[]} lines */
function rows(lines) {
  const drawn = [];
  const used = { " ": 0, "-": 0, "+": 0 };
  let [skipped, skippedChanges] = [0, 0];
  const closeGap = () => {
    const changes = skippedChanges > 0 ? `, with ${plural(skippedChanges, "change")}` : "";
    if (skipped > 0) drawn.push(gap(`${plural(skipped, "line")} not shown${changes}`));
    [skipped, skippedChanges] = [0, 0];
  };
  for (const [at, { sign, text }] of lines.entries()) {
    const isNearChange = lines
      .slice(Math.max(at - CONTEXT_LINES, 0), at + CONTEXT_LINES + 1)
      .some((it) => it.sign !== " ");
    if (isNearChange && used[sign]++ < SHOWN_LINES_MAX) {
      closeGap();
      const tag = sign === "-" ? "del" : sign === "+" ? "ins" : "div";
      drawn.push(h(tag, { class: "line", "data-number": sign }, maskedText(masked(text))));
    } else {
      skipped += 1;
      skippedChanges += Number(sign !== " ");
    }
  }
  closeGap();
  return drawn;
}

/** @param {string} text */
function gap(text) {
  return h("div", { class: "diff-gap muted" }, text);
}
