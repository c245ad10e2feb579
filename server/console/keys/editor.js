// A field for a value, as text or as hexadecimal bytes.
//
// Invariants:
// - A value that the user does not change keeps each byte. A text field turns CRLF into LF, so the editor turns it
//   back. A value with mixed line ends is edited as bytes.

import { compareBytes, hex, toBytes, toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { hasHidden } from "../lib/text.js";
import { button } from "../lib/widgets.js";
import { byteRows } from "./viewer.js";

/** No member accepts a larger value, whatever its `value-bytes-max`. */
const FILE_BYTES_MAX = 16 * 1024 * 1024;

export class Editor {
  // With `autocomplete`, the browser would keep a draft in the history of the tab.
  #input = h("textarea", {
    class: "editor mono",
    "aria-label": "Value",
    spellcheck: "false",
    dir: "ltr",
    rows: 10,
    autocomplete: "off",
  });
  #hint = h("span", { class: "muted", role: "status" });
  #file = h("input", { type: "file", hidden: true, onchange: () => this.#readFile() });
  element = h(
    "div",
    { class: "editor-box" },
    this.#input,
    h(
      "div",
      { class: "row" },
      button("Load a file", () => this.#file.click(), { icon: "upload", small: true }),
      this.#hint,
      this.#file,
    ),
  );
  #isHex = false;
  #hasCrlf = false;
  #original;

  /**
   * @param {Uint8Array} value
   * @param {boolean} [asBytes]
   */
  constructor(value, asBytes = false) {
    this.#original = value;
    this.#show(value, asBytes);
  }

  focus() {
    this.#input.setSelectionRange(0, 0);
    this.#input.focus();
  }

  /** @param {boolean} isReadOnly */
  setReadOnly(isReadOnly) {
    this.#input.readOnly = isReadOnly;
  }

  /** Throws if the hexadecimal digits are wrong. */
  value() {
    const text = this.#input.value;
    if (!this.#isHex) return toBytes(this.#hasCrlf ? text.replaceAll("\n", "\r\n") : text);
    const digits = text.replace(/\s/g, "");
    if (/[^0-9a-f]/i.test(digits) || digits.length % 2)
      throw new Error("write each byte as two hexadecimal digits, such as 0a ff");
    return new Uint8Array(digits.length / 2).map((_, at) => parseInt(digits.slice(2 * at, 2 * at + 2), 16));
  }

  isChanged() {
    try {
      return compareBytes(this.value(), this.#original) !== 0;
    } catch {
      return true;
    }
  }

  /**
   * @param {Uint8Array} value
   * @param {boolean} asBytes
   */
  #show(value, asBytes) {
    const text = toText(value);
    this.#hasCrlf = text !== null && text.includes("\r\n") && !/(?<!\r)\n/.test(text);
    const shown = this.#hasCrlf ? text?.replaceAll("\r\n", "\n") : text;
    if (asBytes || typeof shown !== "string" || /[\r\0]/.test(shown)) {
      this.#isHex = true;
      this.#input.value = byteRows(value)
        .map((row) => Array.from(row, hex).join(" "))
        .join("\n");
      this.#hint.textContent = "Each byte is two hexadecimal digits.";
    } else {
      this.#isHex = false;
      this.#input.value = shown;
      const hints = [this.#hasCrlf && "Lines end with CRLF.", hasHidden(shown) && "The text has invisible characters."];
      this.#hint.textContent = hints.filter(Boolean).join(" ");
    }
  }

  async #readFile() {
    const file = this.#file.files?.[0];
    if (!file) return;
    const content = file.size <= FILE_BYTES_MAX && (await file.arrayBuffer().catch(() => null));
    if (content) this.#show(new Uint8Array(content), false);
    else
      this.#hint.textContent =
        content === false ? "The file is larger than 16 MiB, which no member accepts." : "The file cannot be read.";
    this.#file.value = "";
  }
}
