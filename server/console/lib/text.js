// Shows names and values that users have written.
//
// Invariants:
// - Control characters, invisible characters and bytes that are not UTF-8 appear as marked escapes.
// - The direction of user text never changes the text around it.

import { hex, toText } from "./bytes.js";
import { h } from "./dom.js";

const HIDDEN = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u;
const HIDDEN_IN_LINES = /((?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u;
/** @type {Record<string, string>} */
const SHORT_ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/**
 * @param {string | Uint8Array} data
 * @param {{ max?: number, lines?: boolean, mono?: boolean }} [options] `max` cuts the text after so many characters.
 *   `lines` keeps line breaks and tabs.
 */
export function userText(data, { max = 300, lines = false, mono = false } = {}) {
  const parts = split(data, max, lines).map((part, at) => (at % 2 ? h("span", { class: "escape" }, part) : part));
  return h("bdi", { class: `user${mono ? " mono" : ""}${lines ? " lines" : ""}`, dir: "ltr" }, parts);
}

/**
 * The same as a string, for titles and labels.
 * @param {string | Uint8Array} data
 */
export function plainText(data, max = 300) {
  return split(data, max, false).join("");
}

/**
 * Whether a text has characters that a text field would not show.
 * @param {string} text
 */
export function hasHidden(text) {
  return HIDDEN_IN_LINES.test(text);
}

/**
 * One word of a shell command that a person may paste. Bash and Zsh read the form `$'…'`.
 * @param {string | Uint8Array} data
 */
export function shellWord(data) {
  const text = typeof data === "string" ? data : toText(data);
  if (text !== null && /^[\w/.:@-]+$/.test(text)) return text;
  if (text !== null && !HIDDEN.test(text)) return `'${text.replaceAll("'", "'\\''")}'`;
  const bytes = typeof data === "string" ? new TextEncoder().encode(data) : data;
  const escape = (/** @type {number} */ byte) => String.fromCharCode(byte).replace(/[^\w/.-]/, `\\x${hex(byte)}`);
  return `$'${Array.from(bytes, escape).join("")}'`;
}

/**
 * Returns plain text at the even indexes, and escapes at the odd ones.
 * @param {string | Uint8Array} data
 * @param {number} max
 * @param {boolean} lines
 */
function split(data, max, lines) {
  const text = typeof data === "string" ? data : toText(data);
  const whole = text ?? String.fromCharCode(.../** @type {Uint8Array} */ (data).subarray(0, max + 1));
  const shown = whole.length > max ? whole.slice(0, max).replace(/[\ud800-\udbff]$/u, "") : whole;
  const pattern = text === null ? /([^ -~])/ : lines ? HIDDEN_IN_LINES : HIDDEN;
  const parts = shown.split(pattern).map((part, at) => (at % 2 ? escapeOf(part, text === null) : part));
  if (whole.length > max) parts[parts.length - 1] += "…";
  return parts;
}

/**
 * @param {string} character
 * @param {boolean} isByte
 */
function escapeOf(character, isByte) {
  const code = character.codePointAt(0) ?? 0;
  return SHORT_ESCAPES[character] ?? (isByte || code < 0x80 ? `\\x${hex(code)}` : `\\u{${code.toString(16)}}`);
}
