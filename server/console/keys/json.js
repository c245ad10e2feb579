// Shows JSON with indentation and colours.
//
// Invariants:
// - The tokens stay as they were written. Parsing and printing would round large numbers, and drop repeated names.

import { h } from "../lib/dom.js";
import { maskedText } from "./sealed.js";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Deeper levels get no more indentation. Otherwise the output could grow with the square of the input. */
const DEPTH_MAX = 24;
/** A longer line gets no colours, because each colour is an element. */
const COLOURED_LENGTH_MAX = 4000;

/**
 * Returns `null` for valid JSON.
 * @param {string} text
 */
export function jsonProblem(text) {
  try {
    JSON.parse(text.replace(/^\ufeff/, ""));
    return null;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

/**
 * Whether a text is a JSON object or array. A plain number is valid JSON too, but is better shown as text.
 * @param {string} text
 */
export function isJsonDocument(text) {
  return /^\s*[{[]/.test(text) && jsonProblem(text) === null;
}

/** @param {string} text Valid JSON. */
export function indented(text) {
  let depth = 0;
  let previous = "";
  let result = "";
  for (const [token] of text.matchAll(TOKEN)) {
    const [opened, closes] = [previous === "{" || previous === "[", token === "}" || token === "]"];
    depth += Number(opened) - Number(closes);
    if (opened !== closes || previous === ",") result += `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
    result += token === ":" ? ": " : token;
    previous = token;
  }
  return result;
}

/** @param {string} line A line of `indented`, whose sealed texts are masked. */
export function coloured(line) {
  if (line.length > COLOURED_LENGTH_MAX) return maskedText(line);
  // The viewer cuts a very long string, so a line may have a quote without its partner.
  const tokens = line.match(new RegExp(`${TOKEN.source}|\\s+|"`, "g")) ?? [];
  return tokens.map((token, at) => {
    if (/^[\s{}[\],:]/.test(token)) return token;
    const kind = tokens[at + 1] === ":" ? "name" : token.startsWith('"') ? "string" : "literal";
    return h("span", { class: `json-${kind}` }, maskedText(token));
  });
}
