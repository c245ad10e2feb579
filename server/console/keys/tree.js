// The tree of directories and keys.
//
// Invariants:
// - An open directory requests and draws one page of its children, however many it has.
// - The tree is one stop for the Tab key. Arrow keys move within it.

import { read } from "../lib/api.js";
import { compareBytes, toBytes } from "../lib/bytes.js";
import { h, render } from "../lib/dom.js";
import { icon } from "../lib/icons.js";
import { readable } from "../lib/rights.js";
import { navigate } from "../lib/router.js";
import { userText } from "../lib/text.js";
import { loading } from "../lib/widgets.js";
import { childOf, keyHref, parentOf } from "./paths.js";

/** @typedef {{ name: string, is_key: boolean, is_directory: boolean }} Child */
/**
 * @typedef {object} OpenDirectory
 * @property {string[]} starts For each page up to the present one, except the first: the name after which it begins.
 * @property {Child[]} children
 * @property {boolean} hasMore
 */
/**
 * @typedef {object} Row
 * @property {string} id
 * @property {number} level
 * @property {string} label
 * @property {import('../lib/icons.js').IconName} icon
 * @property {string} [path] Missing in a row that turns the page.
 * @property {boolean} [isOpen] Missing if the row is no directory.
 * @property {() => void} activate
 */

const PAGE_SIZE = 50;

export class Tree {
  element = h("div", { class: "browser-scroll" }, loading());
  /** @type {Map<string, OpenDirectory>} */
  #open = new Map();
  /** @type {string[]} */
  #roots = [];
  /** @type {Row[]} */
  #rows = [];
  #selected = "";
  #focused = "";
  /** The next load turns the pages so that they show the selected path. */
  #mustReveal = false;
  #reload;

  /** @param {() => unknown} reload Must lead to a call of `load`. */
  constructor(reload) {
    this.#reload = reload;
  }

  /** @param {string} path Empty for none. */
  select(path) {
    if (path === this.#selected) return;
    this.#selected = this.#focused = path;
    this.#mustReveal = path !== "";
    if (this.#rows.length > 0) this.#draw();
  }

  /** @param {AbortSignal} signal */
  async load(signal) {
    this.#roots = (await readable(signal)).directories;
    if (this.#roots.includes("/")) this.#expand("/");
    for (let path = this.#selected; this.#mustReveal && path.length > 1; path = parentOf(path)) this.#expand(path);
    await Promise.all(this.#roots.map((root) => this.#loadDirectory(root, signal)));
    signal.throwIfAborted();
    this.#draw();
    if (this.#mustReveal) this.#scrollToSelected();
    this.#mustReveal = false;
  }

  /** @param {string} path */
  #expand(path) {
    if (!this.#open.has(path)) this.#open.set(path, { starts: [], children: [], hasMore: false });
  }

  /**
   * Loads a directory if it is open, and the open ones on its page.
   * @param {string} path
   * @param {AbortSignal} signal
   */
  async #loadDirectory(path, signal) {
    const open = this.#open.get(path);
    if (!open) return;
    const list = async () => {
      const page = await read("kv/list", { path, page_size: PAGE_SIZE, after: open.starts.at(-1) ?? "" }, { signal });
      open.children = page.children;
      open.hasMore = Boolean(page.next_cursor);
    };
    await list();
    const prefix = childOf(path, "");
    const wanted =
      this.#mustReveal && this.#selected.startsWith(prefix) && this.#selected.slice(prefix.length).split("/")[0];
    if (wanted && !isOnPage(open, wanted)) {
      open.starts = [justBefore(wanted)];
      await list();
    }
    if (open.children.length === 0 && open.starts.length > 0) {
      open.starts = [];
      await list();
    }
    const directories = open.children.filter((child) => child.is_directory);
    await Promise.all(directories.map((child) => this.#loadDirectory(childOf(path, child.name), signal)));
  }

  #draw() {
    this.#rows = this.#roots.flatMap((root) =>
      root === "/" ? this.#rowsBelow(root, 1) : this.#rowsOf(root, root, true, 1),
    );
    const stop = this.#rows.find((row) => row.id === this.#focused) ?? this.#rows[0];
    const rows = this.#rows.map((row) => this.#drawRow(row, row === stop));
    const onkeydown = (/** @type {KeyboardEvent} */ event) => this.#onKey(event);
    render(
      this.element,
      rows.length > 0
        ? h("div", { class: "tree", role: "tree", "aria-label": "Keys", onkeydown }, rows)
        : h("p", { class: "loading muted" }, "No paths to show. The list has all keys, also those that are not paths."),
    );
  }

  /**
   * @param {string} path
   * @param {string} label
   * @param {boolean} isDirectory
   * @param {number} level
   * @returns {Row[]}
   */
  #rowsOf(path, label, isDirectory, level) {
    const isOpen = isDirectory ? this.#open.has(path) : undefined;
    const activate = () => (isDirectory && path === this.#selected ? this.#toggle(path) : void navigate(keyHref(path)));
    /** @type {Row} */
    const row = { id: path, path, label, level, isOpen, activate, icon: isDirectory ? "folder" : "file" };
    return [row, ...(isOpen ? this.#rowsBelow(path, level + 1) : [])];
  }

  /**
   * @param {string} path
   * @param {number} level
   * @returns {Row[]}
   */
  #rowsBelow(path, level) {
    const open = this.#open.get(path);
    if (!open) return [];
    const { starts, children, hasMore } = open;
    /** @type {(label: string, arrow: 'up' | 'down', to: string[]) => Row} */
    const turn = (label, arrow, to) => ({
      id: `${arrow} ${path}`,
      label,
      level,
      icon: arrow,
      activate: () => void this.#turn(path, open, to),
    });
    return [
      ...(starts.length > 0
        ? [turn(starts.length > 1 ? "Previous page" : "First page", "up", starts.slice(0, -1))]
        : []),
      ...children.flatMap((child) => this.#rowsOf(childOf(path, child.name), child.name, child.is_directory, level)),
      ...(hasMore ? [turn("Next page", "down", [...starts, children.at(-1)?.name ?? ""])] : []),
    ];
  }

  /**
   * @param {Row} row
   * @param {boolean} isTabStop
   */
  #drawRow({ id, path, level, label, isOpen, activate, icon: name }, isTabStop) {
    const toggle = (/** @type {Event} */ event) => {
      event.stopPropagation();
      this.#toggle(id);
    };
    return h(
      "div",
      {
        key: id,
        class: path ? "tree-row" : "tree-row turn",
        role: "treeitem",
        tabindex: isTabStop ? 0 : -1,
        "aria-level": level,
        "aria-selected": String(path === this.#selected),
        "aria-expanded": isOpen === undefined ? null : String(isOpen),
        style: { "--level": String(Math.min(level, 12) - 1) },
        onclick: activate,
        onfocus: () => (this.#focused = id),
      },
      h(
        "span",
        { class: "twisty", onclick: isOpen !== undefined && toggle },
        isOpen !== undefined && icon(isOpen ? "down" : "right"),
      ),
      icon(name),
      userText(label, { max: 120 }),
    );
  }

  /** @param {string} path */
  #toggle(path) {
    if (!this.#open.delete(path)) this.#expand(path);
    this.#mustReveal = false;
    this.#draw();
    this.#reload();
  }

  /**
   * @param {string} path
   * @param {OpenDirectory} open
   * @param {string[]} starts
   */
  async #turn(path, open, starts) {
    open.starts = starts;
    this.#mustReveal = false;
    await this.#reload();
    this.#focus(this.#rows.findIndex((row) => row.path === childOf(path, open.children[0]?.name ?? "")));
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const at = this.#rows.findIndex((row) => row.id === this.#focused);
    const row = this.#rows[at];
    if (!row || event.altKey || event.ctrlKey || event.metaKey) return;
    const parent = this.#rows.slice(0, at).findLastIndex((it) => it.level < row.level);
    /** @type {Record<string, () => unknown>} */
    const actions = {
      ArrowDown: () => this.#focus(at + 1),
      ArrowUp: () => this.#focus(at - 1),
      ArrowRight: () => (row.isOpen === false ? this.#toggle(row.id) : row.isOpen && this.#focus(at + 1)),
      ArrowLeft: () => (row.isOpen ? this.#toggle(row.id) : this.#focus(parent)),
      Home: () => this.#focus(0),
      End: () => this.#focus(this.#rows.length - 1),
      Enter: row.activate,
      " ": row.activate,
    };
    if (event.key in actions) event.preventDefault();
    actions[event.key]?.();
  }

  /** @param {number} at */
  #focus(at) {
    const element = this.element.querySelectorAll(".tree-row")[at];
    if (!(element instanceof HTMLElement)) return;
    element.focus();
    this.#draw();
  }

  /** `scrollIntoView` would also scroll the page. */
  #scrollToSelected() {
    const row = this.element.querySelector("[aria-selected=true]")?.getBoundingClientRect();
    const box = this.element.getBoundingClientRect();
    if (row && (row.top < box.top || row.bottom > box.bottom))
      this.element.scrollTop += row.top - box.top - box.height / 3;
  }
}

/**
 * Whether the loaded page is the one for this name.
 * @param {OpenDirectory} open
 * @param {string} name
 */
function isOnPage({ starts, children, hasMore }, name) {
  const isAfter = (other = "") => compareBytes(toBytes(name), toBytes(other)) > 0;
  return isAfter(starts.at(-1)) && !(hasMore && isAfter(children.at(-1)?.name));
}

/**
 * A name that sorts directly before `name`, because a page can only begin after a name.
 * @param {string} name
 */
function justBefore(name) {
  const characters = [...name];
  const last = characters.pop()?.codePointAt(0) ?? 0;
  const previous = last === 0xe000 ? 0xd7ff : last - 1;
  // No name has a slash, and "." is the character before it.
  return characters.join("") + (last > 0 ? `${String.fromCodePoint(previous).replace("/", ".")}\u{10ffff}` : "");
}
