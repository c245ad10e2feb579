// Recognises sealed values, as `server/base/src/sealed.rs` does. The console never has an identity that opens them.
//
// Invariants:
// - No stored text can look like the label of a sealed one.
// - The checks stop each value that `cli/verbs/src/sealing/guard.rs` refuses. `tests/console` compares the two.
// - A field is the last word before a sealed text, which fits all formats. It may be renamed, or go.
//   But it does not go beside new plain text, which may be its password, and its name gets no second, plain value.

import { toText } from "../lib/bytes.js";
import { ask } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { icon } from "../lib/icons.js";
import { userText } from "../lib/text.js";
import { notice } from "../lib/widgets.js";

/**
 * How often a word is in a value.
 * @typedef {object} Uses
 * @property {number} all
 * @property {number} names As the first word of a line, or before `:` or `=`. Text that is glued to its sealed text counts too.
 * @property {number} sealed The sealed texts that follow it.
 */

const PREFIX = "sealed:";
/** The prefix, and `age-encryption.org/v1` in base64. */
const MARK = `${PREFIX}YWdlLWVuY3J5cHRpb24ub3JnL3Yx`;
export const SEALED = new RegExp(`${MARK}[A-Za-z0-9+/]*={0,2}`, "g");
const ALONE = new RegExp(`^\ufeff*${SEALED.source}\\s*$`);
const WORDS = /([\p{Alphabetic}\p{N}_.]+)(["' \t]*[:=])?/gu;
const GLUED = /^[\p{Alphabetic}\p{N}]/u;
const UNUSED = { all: 0, names: 0, sealed: 0 };
/** A comment, or an anchor, an alias or a tag of YAML. */
const PARTS = new RegExp(
  String.raw`<!--[^]*?-->|^[ \t]*(?:#|//|;|<!--).*|[ \t](?:&([\w-]+)[ \t]+(["']?${MARK})?|\*([\w-]+)|!![a-z]+)`,
  "gm",
);
const LABEL = "(sealed)";
/** Half of a surrogate pair, which no text from UTF-8 has. */
const PLACEHOLDER = "\udc00";
const PLACEHOLDERS = new RegExp(PLACEHOLDER, "u");
const MAC_LINE = /\n--- ([A-Za-z0-9+/]{43})\n/;
/** The nonce, and the tag of an empty value. */
const PAYLOAD_BYTES_MIN = 32;
/** One for each of 32 recipients, and one that `age` adds without a meaning. */
const STANZAS_MAX = 33;
const NAMES_MAX = 5;

/**
 * Replaces each sealed text by one character, which `maskedText` shows as a label.
 * @param {string} text
 */
export function masked(text) {
  return text.replace(SEALED, PLACEHOLDER);
}

/** @param {string} text A part of the result of `masked`. */
export function maskedText(text) {
  return text
    .split(PLACEHOLDERS)
    .map((part, at) => [
      at > 0 && h("span", { class: "sealed info" }, icon("lock"), LABEL),
      userText(part, { max: part.length, lines: true }),
    ]);
}

/**
 * Warns of a value that only seems to be sealed.
 * @param {Uint8Array} value
 * @param {string} subject Begins the sentence.
 */
export function sealWarnings(value, subject) {
  const text = toText(value) ?? "";
  return [
    text.includes(LABEL) && `${subject} has “${LABEL}” as plain text. That is no sealed value.`,
    sealedTexts(value).some((it) => macOf(it) === null) &&
      `${subject} has a sealed text that is damaged or incomplete. No program can open it.`,
  ].filter((warning) => warning !== false);
}

/**
 * Throws if a value brings a sealed text that cannot be opened. A text that is stored already may stay.
 * @param {Uint8Array} value
 * @param {Uint8Array[]} earlier The values that it replaces.
 */
export function refuseDamaged(value, earlier) {
  const known = new Set(earlier.flatMap(sealedTexts));
  // Each sealing makes a new MAC. So another text with a known MAC is a changed copy, however complete it looks.
  const knownMacs = new Set([...known].map(macOf));
  const addedMacs = sealedTexts(value).flatMap((text) => (known.has(text) ? [] : [macOf(text)]));
  const whole = toText(value)?.trim() ?? "";
  const isPartOfMark = whole.length > PREFIX.length && MARK.startsWith(whole);
  if (isPartOfMark || addedMacs.some((mac) => mac === null || knownMacs.has(mac)))
    throw new Error(
      "a sealed text is damaged or incomplete, so no program could open it. " +
        "Seal the value again with quorate seal, and paste the whole line",
    );
}

/**
 * Returns false if a value drops a sealed text, and the user does not agree.
 * @param {Uint8Array} value
 * @param {Uint8Array[]} earlier The values that it replaces.
 */
export async function acceptsUnsealing(value, earlier) {
  const warning = unsealingNotice(value, earlier);
  if (!warning) return true;
  const advice = h("p", null, "To keep a secret, paste the line that ", h("code", null, "quorate seal"), " prints.");
  const question = { title: "Save without the seal?", confirm: "Save unsealed", cancel: "Keep editing" };
  return ask({ ...question, body: [warning, advice], danger: true });
}

/**
 * Names the fields that are sealed in an earlier value, but not in this one. Returns `null` if there are none.
 * @param {Uint8Array} value
 * @param {Uint8Array[]} earlier
 */
export function unsealingNotice(value, earlier) {
  const names = [...new Set(earlier.flatMap((it) => unsealedFields(toText(it) ?? "", toText(value) ?? "")))];
  if (names.length === 0) return null;
  const listed = names.slice(0, NAMES_MAX).join(", ") + (names.length > NAMES_MAX ? ", …" : "");
  return notice(
    "warn",
    names.includes("")
      ? "The stored value is sealed, and the new one is not."
      : ["These fields lose their sealed text: ", userText(listed, { mono: true }), "."],
    " Each reader of the key sees a plain value, and it stays in the history and in backups.",
  );
}

/**
 * The empty name stands for the whole value.
 * @param {string} old
 * @param {string} next
 */
function unsealedFields(old, next) {
  if (!old.includes(MARK) || ALONE.test(next)) return [];
  // In an editor, a password is easily typed behind the sealed text that it should replace.
  if (ALONE.test(old)) return [""];
  const [before, after] = [wordsOf(old), wordsOf(next)];
  const sealedIn = (/** @type {Map<string, Uses>} */ words, /** @type {string} */ word) => words.get(word)?.sealed ?? 0;
  /** @type {(word: string, count: "all" | "names") => boolean} */
  const hasMorePlain = (word, count) => {
    const plain = (uses = UNUSED) => Math.max(0, uses[count] - uses.sealed);
    return plain(after.get(word)) > plain(before.get(word));
  };
  const words = [...after.keys()];
  const hasNewText = words.some((word) => sealedIn(after, word) <= sealedIn(before, word) && hasMorePlain(word, "all"));
  const isLost = (/** @type {string} */ word) =>
    (sealedIn(after, word) < sealedIn(before, word) && hasNewText) ||
    (sealedIn(before, word) > 0 && hasMorePlain(word, "names"));
  return [...before.keys()].filter(isLost);
}

/**
 * Leaves out comments, in which people keep the old sealed text, and the tags and anchors of YAML.
 * An alias of a sealed text becomes that text.
 * @param {string} value
 */
function bare(value) {
  const sealedAnchors = new Set();
  return value.replace(PARTS, (part, anchor, start, alias) => {
    if (start) sealedAnchors.add(anchor);
    if (start || sealedAnchors.has(alias)) return ` ${start ?? MARK}`;
    // Outside YAML, such a word may be a password.
    return anchor || alias ? part : " ";
  });
}

/**
 * The empty word is the start of the value.
 * Lists of names and values repeat the word `value`, so the word before that is their field.
 * @param {string} value
 */
function wordsOf(value) {
  let last = { ...UNUSED, all: 1 };
  const words = new Map([["", last]]);
  for (const line of bare(value).split("\n")) {
    let isFirst = true;
    for (const [at, part] of line.split(SEALED).entries()) {
      if (at > 0) last.sealed += 1;
      if (at > 0 && GLUED.test(part)) last.names += 1;
      for (const [, word = "", assignment] of part.matchAll(WORDS)) {
        if (word !== "value") {
          last = words.get(word) ?? { ...UNUSED };
          last.all += 1;
          if (isFirst || assignment) last.names += 1;
          words.set(word, last);
        }
        isFirst = false;
      }
    }
  }
  return words;
}

/**
 * @param {Uint8Array} value
 * @returns {string[]}
 */
function sealedTexts(value) {
  return toText(value)?.match(SEALED) ?? [];
}

/**
 * The MAC that ends the header of `age`. Returns `null` if no identity can open the text, as far as that shows without one.
 * @param {string} text
 */
function macOf(text) {
  const encoded = text.slice(PREFIX.length);
  if (encoded.length % 4 !== 0) return null;
  const message = atob(encoded);
  const line = MAC_LINE.exec(message);
  if (!line || message.length - (line.index + line[0].length) < PAYLOAD_BYTES_MIN) return null;
  const stanzas = message.slice(0, line.index).split("\n-> ").slice(1);
  const hasRecipients = stanzas.length > 0 && !stanzas.some((it) => it.startsWith("scrypt "));
  return hasRecipients && stanzas.length <= STANZAS_MAX && btoa(message) === encoded ? line[1] : null;
}
