// The value of a key: reads it in a format, and edits it.
//
// Invariants:
// - An update never touches the editor. A concurrent change appears as a diff above it.
// - A save expects the version that the edit began with. Only the button below a diff expects the version of that diff.

import { explain } from "../lib/api.js";
import { bytesOf, toText } from "../lib/bytes.js";
import { ask } from "../lib/dialog.js";
import { h, render } from "../lib/dom.js";
import { plainText, userText } from "../lib/text.js";
import { button, copyButton, notice, segmented, toast } from "../lib/widgets.js";
import { compareAndSet } from "./changes.js";
import { diffView } from "./diff.js";
import { Editor } from "./editor.js";
import { isJsonDocument, jsonProblem } from "./json.js";
import { NoteField } from "./log.js";
import { createAgain } from "./restore.js";
import { acceptsUnsealing, refuseDamaged, sealWarnings } from "./sealed.js";
import { bestFormat, paginate, viewer } from "./viewer.js";

/** @typedef {import('./paths.js').KeyValue} KeyValue */
/** @typedef {import('./viewer.js').Format} Format */
/**
 * @typedef {object} Edit
 * @property {Editor} editor
 * @property {NoteField} note
 * @property {KeyValue | null} base
 * @property {boolean} wasJson
 * @property {boolean} isSaving
 * @property {unknown} error
 */

export class ValuePanel {
  #top = h("div");
  #editorSlot = h("div", { class: "card-body", hidden: true, oninput: () => this.#hasConflict() && this.#draw() });
  element = h("section", { class: "card", onkeydown: (event) => this.#onKey(event) }, this.#top, this.#editorSlot);
  /** @type {KeyValue | null} */
  #kv = null;
  /** @type {Uint8Array} */
  #value = new Uint8Array();
  /** @type {Format | null} */
  #chosenFormat = null;
  /** @type {{ format: Format, pages: import('./viewer.js').Pages, warnings: string[] } | null} */
  #shown = null;
  #page = 0;
  #user = "";
  /** @type {Edit | null} */
  #edit = null;
  #key;
  #reload;

  /**
   * @param {Uint8Array} key
   * @param {() => Promise<unknown>} reload Must lead to a call of `update`.
   */
  constructor(key, reload) {
    this.#key = key;
    this.#reload = reload;
  }

  get isEditing() {
    return this.#edit !== null;
  }

  get isUnsaved() {
    return this.#edit?.editor.isChanged() ?? false;
  }

  /**
   * @param {KeyValue | null} kv
   * @param {string} user The session, lock or registration that uses the key, if any.
   */
  update(kv, user) {
    if (kv === this.#kv && user === this.#user) return;
    this.#user = user;
    [this.#kv, this.#value, this.#shown] = [kv, kv ? bytesOf(kv, "value") : new Uint8Array(), null];
    this.#draw();
  }

  /** Returns false if the user wants to keep an unsaved edit. */
  async discard() {
    const question = {
      title: "Discard your edit?",
      body: "Your changes are not saved.",
      confirm: "Discard",
      cancel: "Keep editing",
    };
    if (this.isUnsaved && !(await ask({ ...question, danger: true }))) return false;
    if (this.#edit) this.#endEdit();
    return true;
  }

  #draw() {
    render(this.#top, this.#edit ? this.#editView(this.#edit) : this.#readView());
  }

  #readView() {
    if (!this.#shown) {
      const format = this.#chosenFormat ?? bestFormat(this.#value);
      this.#shown = { format, pages: paginate(this.#value, format), warnings: sealWarnings(this.#value, "The value") };
    }
    const choose = (/** @type {Format} */ format) => {
      [this.#chosenFormat, this.#shown, this.#page] = [format, null, 0];
      this.#draw();
    };
    const turn = (/** @type {number} */ page) => {
      this.#page = page;
      this.#draw();
    };
    const text = toText(this.#value);
    return [
      h(
        "header",
        { class: "card-header" },
        segmented(
          "Format",
          [
            ["text", "Text"],
            ["json", "JSON"],
            ["bytes", "Bytes"],
          ],
          this.#shown.format,
          choose,
        ),
        h(
          "div",
          { class: "actions" },
          text !== null && copyButton("Copy the value", text),
          button("", () => this.#download(), {
            icon: "download",
            kind: "quiet",
            small: true,
            label: "Download the value",
          }),
          button("Edit", () => this.#beginEdit(), { icon: "edit", small: true, key: "edit" }),
        ),
      ),
      this.#shown.warnings.length > 0 &&
        h(
          "div",
          { class: "card-body stack" },
          this.#shown.warnings.map((warning) => notice("warn", warning)),
        ),
      viewer(this.#shown.pages, this.#page, turn),
    ];
  }

  /** @param {Edit} edit */
  #editView(edit) {
    const hasConflict = this.#hasConflict();
    const save = () => this.#save(edit, edit.base);
    return [
      h(
        "header",
        { class: "card-header" },
        h("h2", null, "Edit the value"),
        h(
          "div",
          { class: "actions" },
          button("Cancel", () => this.discard().then(() => this.#reload()), { small: true, disabled: edit.isSaving }),
          button("Save", save, { kind: "primary", small: true, disabled: edit.isSaving || hasConflict }),
        ),
      ),
      (hasConflict || edit.error !== null || this.#user !== "") &&
        h(
          "div",
          { class: "card-body stack conflict" },
          this.#user && notice("warn", "The key belongs to ", userText(this.#user), ", which may depend on its value."),
          edit.error !== null && notice("bad", userText(explain(edit.error), { max: 1200 })),
          hasConflict && this.#conflictView(edit),
        ),
    ];
  }

  /** @param {Edit} edit */
  #conflictView(edit) {
    const theirs = this.#kv;
    const happened = theirs ? `The key was changed at revision ${theirs.mod_revision}` : "The key was deleted";
    let difference;
    try {
      difference = diffView(this.#value, edit.editor.value(), ["Stored now", "Your edit"]);
    } catch (error) {
      difference = h("p", { class: "muted" }, explain(error));
    }
    return [
      notice("warn", h("strong", null, `${happened} while you were editing.`), " Your edit is still below."),
      difference,
      h(
        "div",
        { class: "actions" },
        button(theirs ? "Replace it with my edit" : "Create it again", () => this.#save(edit, theirs), {
          small: true,
          kind: "danger",
        }),
      ),
    ];
  }

  #hasConflict() {
    return this.#edit !== null && !this.#edit.isSaving && this.#edit.base?.mod_revision !== this.#kv?.mod_revision;
  }

  #beginEdit() {
    const editor = new Editor(this.#value, this.#shown?.format === "bytes");
    const note = new NoteField();
    this.#edit = {
      editor,
      note,
      base: this.#kv,
      wasJson: isJsonDocument(toText(this.#value) ?? ""),
      isSaving: false,
      error: null,
    };
    this.#editorSlot.replaceChildren(h("div", { class: "stack" }, editor.element, note.element));
    this.#editorSlot.hidden = false;
    this.#draw();
    editor.focus();
  }

  #endEdit() {
    const hadFocus = this.element.contains(document.activeElement);
    this.#edit = null;
    this.#editorSlot.replaceChildren();
    this.#editorSlot.hidden = true;
    this.#draw();
    if (hadFocus)
      [...this.#top.querySelectorAll("header button")]
        .filter((it) => it instanceof HTMLElement)
        .at(-1)
        ?.focus();
  }

  /**
   * @param {Edit} edit
   * @param {KeyValue | null} base
   */
  async #save(edit, base) {
    if (edit.isSaving) return;
    [edit.isSaving, edit.error] = [true, null];
    try {
      const [value, why] = [edit.editor.value(), edit.note.fields()];
      const earlier = [edit.base, base].map((kv) => bytesOf(kv ?? {}, "value"));
      refuseDamaged(value, earlier);
      if (!(await acceptsUnsealing(value, earlier))) return;
      if (edit.wasJson && !(await acceptsSyntax(value))) return;
      // Text that is typed now would be lost when the editor closes.
      edit.editor.setReadOnly(true);
      this.#draw();
      const isSaved = await (base ? compareAndSet(this.#key, value, base, why) : createAgain(this.#key, value, why));
      if (isSaved) toast("Saved.");
      await this.#reload();
      if (isSaved) this.#endEdit();
    } catch (error) {
      edit.error = error;
    } finally {
      edit.isSaving = false;
      edit.editor.setReadOnly(false);
      this.#draw();
    }
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    if (!this.#edit || !(event.ctrlKey || event.metaKey) || !["Enter", "s"].includes(event.key)) return;
    event.preventDefault();
    void this.#save(this.#edit, this.#edit.base);
  }

  #download() {
    // The browser must never show the value as a page of this origin.
    const url = URL.createObjectURL(new Blob([this.#value.slice()], { type: "application/octet-stream" }));
    h("a", { href: url, download: plainText(this.#key, 4096).split("/").at(-1) || "value" }).click();
    setTimeout(() => URL.revokeObjectURL(url), 60_000);
  }
}

/** @param {Uint8Array} value The new value of a key that had JSON. */
async function acceptsSyntax(value) {
  const problem = jsonProblem(toText(value) ?? "");
  if (problem === null) return true;
  const body = [
    h("p", null, "The key had JSON, and programs that read it may fail."),
    notice("warn", userText(problem)),
  ];
  return ask({ title: "Save invalid JSON?", body, confirm: "Save anyway", cancel: "Keep editing", danger: true });
}
