// The versions of a key. An old version opens as a diff, and can be restored.

import { explain, read } from "../lib/api.js";
import { bytesOf, field } from "../lib/bytes.js";
import { ask } from "../lib/dialog.js";
import { h, render } from "../lib/dom.js";
import { size } from "../lib/format.js";
import { Pager } from "../lib/pager.js";
import { badge, button, card, notice, table, timeAgo, toast } from "../lib/widgets.js";
import { compareAndSet } from "./changes.js";
import { diffView } from "./diff.js";
import { authorView } from "./author.js";
import { NoteField } from "./log.js";
import { planRestore, planView } from "./restore.js";
import { unsealingNotice } from "./sealed.js";

/** @typedef {import('./paths.js').KeyValue} KeyValue */
/** @typedef {{ kv: KeyValue, deleted: boolean, value_bytes: number, author?: import('./author.js').Author }} Version */

const PAGE_SIZE = 10;

/**
 * The first version of an imported node may have any number.
 * @param {KeyValue} kv
 */
const isFirst = (kv) => kv.create_revision === kv.mod_revision;

export class HistoryPanel {
  element = h("div");
  /** @type {{ versions: Version[], more: boolean, compact_revision: number }} */
  #page = { versions: [], more: false, compact_revision: 0 };
  /** @type {Pager<number>} */
  #pager;
  /** @type {KeyValue | null} */
  #current = null;
  #key;
  #reload;

  /**
   * @param {Uint8Array} key
   * @param {() => unknown} reload Must lead to a call of `load`.
   */
  constructor(key, reload) {
    this.#key = key;
    this.#reload = reload;
    this.#pager = new Pager(PAGE_SIZE, reload);
  }

  get isEmpty() {
    return this.#page.versions.length === 0 && this.#pager.after === undefined;
  }

  /** @param {AbortSignal} signal */
  async load(signal) {
    const request = {
      ...field("key", this.#key),
      keys_only: true,
      limit: PAGE_SIZE,
      before_revision: this.#pager.after ?? 0,
    };
    this.#page = await read("kv/history", request, { signal });
  }

  /** @param {KeyValue | null} current */
  draw(current) {
    this.#current = current;
    const { versions, more, compact_revision: compacted } = this.#page;
    const oldest = versions.at(-1);
    /** @type {import('../lib/widgets.js').Column<Version>[]} */
    const columns = [
      { title: "Revision", cell: ({ kv }) => kv.mod_revision },
      { title: "Change", cell: ({ kv, deleted }) => (deleted ? "Deleted" : isFirst(kv) ? "Created" : "Changed") },
      { title: "When", class: "nowrap", cell: (it) => timeAgo(it.author?.made_unix_ms ?? it.kv.modified_unix_ms) },
      { title: "Author", class: "wide-only", cell: ({ author }) => authorView(author) },
      { title: "Size", class: "num wide-only", cell: (version) => (version.deleted ? "–" : size(version.value_bytes)) },
      { title: "Actions", class: "num", hideTitle: true, cell: (version) => this.#action(version) },
    ];
    render(
      this.element,
      card(
        { title: "History", flush: true },
        table({ label: "History", columns, rows: versions, key: ({ kv }) => kv.mod_revision }),
        this.#pager.controls({ shown: versions.length, next: more ? oldest?.kv.mod_revision : null }),
        !more &&
          !(oldest && isFirst(oldest.kv)) &&
          compacted > 0 &&
          h("p", { class: "pager muted" }, `Older versions were compacted at revision ${compacted}.`),
      ),
    );
  }

  /** @param {Version} version */
  #action({ kv: { mod_revision: revision }, deleted }) {
    const newer = this.#page.versions.filter(({ kv }) => kv.mod_revision > revision).at(-1);
    const replacedAt = newer?.kv.mod_revision ?? this.#pager.after;
    if (replacedAt === undefined) return !deleted && badge("info", "Current");
    const compare = () => this.#compare(revision, replacedAt).catch((error) => toast(explain(error)));
    return !deleted && button("Compare", compare, { small: true, label: `Compare revision ${revision}` });
  }

  /**
   * @param {number} revision
   * @param {number} replacedAt
   */
  async #compare(revision, replacedAt) {
    const key = field("key", this.#key);
    const { versions } = await read("kv/history", { ...key, before_revision: revision + 1, limit: 1 });
    if (versions[0]?.kv.mod_revision !== revision) throw new Error("this version has just been compacted");
    const value = bytesOf(versions[0].kv, "value");
    let base = this.#current;
    let plan = await planRestore(this.#key, replacedAt);
    const difference = () => [
      planView(plan),
      unsealingNotice(value, [bytesOf(base ?? {}, "value")]),
      diffView(bytesOf(base ?? {}, "value"), value, [base ? "Stored now" : "Deleted now", `Revision ${revision}`]),
    ];
    const body = h(
      "div",
      { class: "stack" },
      h("p", null, "Restoring writes this value as a new version."),
      difference(),
    );
    const note = new NoteField();
    const action = async () => {
      // A change of an ACL makes no revision, so the precondition does not notice it.
      const shown = JSON.stringify(plan);
      plan = await planRestore(this.#key, replacedAt);
      if (JSON.stringify(plan) === shown) {
        if (plan.refusal) throw new Error("nothing was restored; see the reason above");
        if (await compareAndSet(this.#key, value, base, { ...note.fields(), attributes: plan.attributes })) return true;
      }
      base = (await read("kv/get", key)).kv ?? null;
      render(body, notice("warn", "The key has changed meanwhile. Check the new difference."), difference());
      return false;
    };
    const question = { title: `Revision ${revision}`, confirm: "Restore", cancel: "Close", wide: true };
    if (!(await ask({ ...question, body: [body, note.element], action }))) return;
    toast(`Restored the value of revision ${revision}.`);
    this.#pager.reset();
    this.#reload();
  }
}
