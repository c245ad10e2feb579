// The open key or directory: its path, its facts, its value or children, its rules and readers, and its history.
//
// Invariants:
// - A value is requested only when its revision has changed, because it may have megabytes.

import { explain, isKind, read } from "../lib/api.js";
import { bytesOf, field } from "../lib/bytes.js";
import { h, render } from "../lib/dom.js";
import { count, size } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { Pager } from "../lib/pager.js";
import { below, covers, only, readable } from "../lib/rights.js";
import { href, navigate } from "../lib/router.js";
import { shellWord, userText } from "../lib/text.js";
import { button, card, emptyState, facts, loading, table, timeAgo, toast } from "../lib/widgets.js";
import { deleteKeys } from "./changes.js";
import { HistoryPanel } from "./history.js";
import { attributeFacts, inspect, userOf } from "./inspect.js";
import { LogPanel } from "./log.js";
import { childOf, keyHref, parentOf, pathOf } from "./paths.js";
import { SubtreePanels } from "./subtree.js";
import { ValuePanel } from "./value.js";

/** @typedef {import('./paths.js').KeyValue} KeyValue */
/** @typedef {{ children: import('./tree.js').Child[], next_cursor: string, total?: number }} Listing */

const PAGE_SIZE = 15;

export class Detail {
  #head = h("div", { class: "stack" }, loading());
  #children = h("div", { hidden: true });
  /** @type {KeyValue | null} */
  #kv = null;
  /** @type {import('./inspect.js').Inspected | null} */
  #inspected = null;
  #valueBytes = 0;
  #isDrawn = false;
  /** @type {Listing | null} */
  #listing = null;
  /** @type {import('../lib/rights.js').KeyRange[]} */
  #readable = [];
  /** @type {Pager<string>} */
  #pager = new Pager(PAGE_SIZE, () => this.#live.reload());
  #life = new AbortController();
  #log = new LogPanel();
  #history;
  #live;
  #onDelete;

  /**
   * @param {Uint8Array} key
   * @param {import('../lib/router.js').Page} page
   * @param {() => unknown} onDelete
   */
  constructor(key, page, onDelete) {
    this.key = key;
    this.path = pathOf(key);
    this.#onDelete = onDelete;
    this.value = new ValuePanel(key, () => this.#live.reload());
    this.#history = new HistoryPanel(key, () => this.#live.reload());
    this.value.element.hidden = this.#history.element.hidden = true;
    const { freezes, rollouts, rules, readers } = new SubtreePanels(key, page, this.#life.signal);
    const top = [this.#head, freezes, rollouts, this.#log.element, this.value.element, this.#children];
    this.element = h("div", { class: "stack" }, top, readers, rules, this.#history.element);
    // Ages and ACLs change without a new revision.
    this.#live = page.live((signal) => this.#load(signal), { signal: this.#life.signal, everyMs: 5000 });
  }

  /** The directory in which a new key begins. */
  get directory() {
    return this.path && (this.#listing ? this.path : parentOf(this.path));
  }

  /** The links carry the search, so they change with it. */
  updateLinks() {
    if (this.#isDrawn) this.#draw();
  }

  close() {
    this.#life.abort();
    this.#log.close();
  }

  /** @param {AbortSignal} signal */
  async #load(signal) {
    this.#readable = (await readable(signal)).ranges;
    const mayList = this.path !== null && covers(this.#readable, below(this.path));
    // A grant on a prefix allows the children of a directory, but not the key at its own path.
    const asksKey = !mayList || covers(this.#readable, only(this.key));
    try {
      await Promise.all([asksKey && this.#loadKey(signal), mayList && this.#loadChildren(signal)]);
    } catch (error) {
      if (!isKind(error, "permission_denied") || this.value.isEditing) throw error;
      const text = userText(explain(error), { max: 1200 });
      render(this.#head, card({}, emptyState({ icon: "lock", title: "You may not read this key", text })));
      this.value.element.hidden = this.#children.hidden = this.#history.element.hidden = true;
      this.#isDrawn = false;
      return;
    }
    this.#isDrawn = true;
    this.#draw();
  }

  /** @param {AbortSignal} signal */
  async #loadKey(signal) {
    [this.#inspected] = await Promise.all([inspect(this.key, { signal }), this.#history.load(signal)]);
    if (this.#inspected?.kv.mod_revision === this.#kv?.mod_revision) return;
    this.#kv = (await read("kv/get", field("key", this.key), { signal })).kv ?? null;
    this.#valueBytes = bytesOf(this.#kv ?? {}, "value").length;
  }

  /** @param {AbortSignal} signal */
  async #loadChildren(signal) {
    const list = await read(
      "kv/list",
      { path: this.path, page_size: PAGE_SIZE, after: this.#pager.after ?? "" },
      { signal },
    );
    const isOnePage = !list.next_cursor && this.#pager.after === undefined;
    const mayStat = !isOnePage && covers(this.#readable, only(this.key));
    const stat = mayStat && (await read("kv/stat", { path: this.path }, { signal }));
    const total = isOnePage ? list.children.length : stat ? (stat.directory?.children ?? 0) : undefined;
    this.#listing = total === 0 ? null : { ...list, total };
  }

  #draw() {
    const [kv, listing] = [this.#kv, this.#listing];
    const user = userOf(this.#inspected);
    this.value.update(kv, user);
    this.value.element.hidden = !kv && !this.value.isEditing;
    this.#children.hidden = !listing;
    this.#history.element.hidden = this.#history.isEmpty;
    this.#history.draw(kv);
    render(this.#children, listing && this.#childrenView(listing));
    render(
      this.#head,
      h(
        "div",
        { class: "page-header key-header" },
        h("h2", { class: "key-path" }, this.#breadcrumbs()),
        h(
          "div",
          { class: "actions" },
          listing && button("Show the log", () => this.#showLog(), { small: true, key: "log" }),
          kv &&
            button("Delete key", () => this.#delete(false), { icon: "trash", kind: "danger", small: true, key: "key" }),
          listing &&
            button("Delete directory", () => this.#delete(true), { icon: "trash", kind: "danger", small: true }),
        ),
      ),
      kv &&
        facts([
          ["Revision", kv.mod_revision],
          ["Version", count(kv.version)],
          ["Size", size(this.#valueBytes)],
          ["Changed", timeAgo(kv.modified_unix_ms)],
          ["Created", timeAgo(kv.created_unix_ms)],
          kv.lease_id !== null && [
            "Lease",
            h("a", { class: "mono", href: href("leases", { id: kv.lease_id }) }, kv.lease_id),
          ],
          user !== "" && ["In use by", userText(user)],
          ...attributeFacts(this.#inspected),
        ]),
      !kv && !listing && !this.value.isEditing && this.#missingView(),
    );
  }

  #showLog() {
    const path = this.path ?? "";
    return this.#log.open(covers(this.#readable, only(this.key)) ? path : `${path}/`);
  }

  #breadcrumbs() {
    if (!this.path) return userText(this.key, { max: 4096 });
    const names = this.path.split("/").slice(1);
    return names.map((name, at) => {
      const path = `/${names.slice(0, at + 1).join("/")}`;
      const isLink = at < names.length - 1 && covers(this.#readable, below(path));
      const text = userText(name, { max: 4096 });
      return h(
        "span",
        null,
        h("span", { class: "muted slash" }, "/"),
        isLink ? h("a", { href: keyHref(path) }, text) : text,
      );
    });
  }

  /** @param {Listing} listing */
  #childrenView({ children, next_cursor: cursor, total }) {
    /** @type {import('../lib/widgets.js').Column<import('./tree.js').Child>[]} */
    const columns = [
      {
        title: "Name",
        cell: (child) =>
          h(
            "a",
            { class: "child", href: keyHref(childOf(this.path ?? "", child.name)) },
            icon(child.is_directory ? "folder" : "file"),
            userText(child.name),
          ),
      },
      {
        title: "Kind",
        class: "num muted",
        cell: (it) => (it.is_key ? (it.is_directory ? "Key and directory" : "Key") : "Directory"),
      },
    ];
    return card(
      { title: "Children", flush: true },
      table({ label: "Children", columns, rows: children, key: (child) => child.name }),
      this.#pager.controls({ shown: children.length, next: cursor ? children.at(-1)?.name : null, total }),
    );
  }

  #missingView() {
    const key = shellWord(this.key);
    return card(
      {},
      emptyState(
        this.#history.isEmpty
          ? {
              icon: "key",
              title: "This key does not exist",
              command: `quorate put ${key.startsWith("/") ? "" : "-- "}${key} VALUE`,
            }
          : { icon: "trash", title: "This key was deleted", text: "You can restore an older value from its history." },
      ),
    );
  }

  /** @param {boolean} withChildren */
  async #delete(withChildren) {
    const isDeleted = await deleteKeys(this.key, withChildren).catch((error) => toast(explain(error)));
    if (!isDeleted) return;
    this.#onDelete();
    await this.#live.reload();
    // A single key stays open, because its history can undo the delete.
    const parent = parentOf(this.path ?? "/");
    if (withChildren) await navigate(keyHref(parent !== "/" && covers(this.#readable, below(parent)) ? parent : ""));
  }
}
