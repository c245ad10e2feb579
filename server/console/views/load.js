// The callers and subtrees that cause load, and the largest subtrees.

import { call, isKind } from "../lib/api.js";
import { bytesOf, bytesParam, field, toBase64 } from "../lib/bytes.js";
import { h, render } from "../lib/dom.js";
import { count, plural, size } from "../lib/format.js";
import { href } from "../lib/router.js";
import { userText } from "../lib/text.js";
import { button, card, loading, notice, pageHeader, segmented, table } from "../lib/widgets.js";
import { backLink, denied, rightsHint } from "./shared.js";

/**
 * @typedef {{ requests: number, received_bytes: number, sent_bytes: number, watches: number, connections: number,
 *   address: string }} LoadRow
 */
/** @typedef {{ callers: LoadRow[], subtrees: LoadRow[], missing: string[] }} Load */
/** @typedef {{ keys: number, stored_bytes: number }} SizeRow */
/** @typedef {import('../lib/router.js').Page} Page */

/** With one second, each count is a rate too. */
const WINDOW_MS = 1000;
const ROWS_MAX = 10;
/** One click counts this many pages of keys, because the cluster may be overloaded. */
const PAGES_MAX = 25;
const SLASH = 47;

/** @type {Record<string, (row: LoadRow) => number>} */
const MEASURES = {
  Requests: (row) => row.requests,
  Bytes: (row) => row.received_bytes + row.sent_bytes,
  Watches: (row) => row.watches,
};

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const prefix = bytesParam(page.params, "prefix");
  const scope = prefix ? { ...field("prefix", prefix), depth: 1 } : {};
  const subtitle = prefix ? ["Subtrees below ", userText(prefix, { mono: true })] : "At all members, through all APIs";
  root.append(
    pageHeader("Load", subtitle, prefix && backLink("load", "All subtrees")),
    h("div", { class: "stack" }, liveLoad(page, scope), storedSizes(page, scope)),
  );
}

/**
 * @param {Page} page
 * @param {object} scope
 */
function liveLoad(page, scope) {
  const body = h("div", { class: "stack" }, loading());
  let order = "Requests";
  const draw = (/** @type {Load} */ load) => {
    const measure = MEASURES[order] ?? (() => 0);
    const highest = (/** @type {LoadRow[]} */ rows) =>
      [...rows].sort((a, b) => measure(b) - measure(a)).slice(0, ROWS_MAX);
    const actions = segmented(
      "Order",
      Object.keys(MEASURES).map((name) => [name, name]),
      order,
      (chosen) => {
        order = chosen;
        draw(load);
      },
    );
    render(
      body,
      load.missing.map((member) => notice("warn", "The load of a member is missing. ", userText(member))),
      card({ title: "Callers", key: "callers", actions, flush: true }, loadTable(highest(load.callers), true)),
      card(
        { title: "Busy subtrees", key: "subtrees", flush: true },
        load.subtrees.length > 0
          ? loadTable(highest(load.subtrees), false)
          : h("p", { class: "card-body muted" }, "No requests and no watches.", rightsHint("subtrees")),
      ),
    );
  };
  page.live(
    async (signal) => {
      try {
        draw(await call("admin/top", { ...scope, window_ms: WINDOW_MS }, { signal }));
      } catch (error) {
        if (!isKind(error, "permission_denied")) throw error;
        render(body, card({}, denied("the load", error)));
      }
    },
    { everyMs: 2 * WINDOW_MS },
  );
  return body;
}

/**
 * @param {LoadRow[]} rows
 * @param {boolean} ofCallers
 */
function loadTable(rows, ofCallers) {
  /** @type {import('../lib/widgets.js').Column<LoadRow>[]} */
  const columns = [
    ofCallers ? { title: "Caller", cell: (row) => userText(bytesOf(row, "name")) } : { title: "Subtree", cell: link },
    { title: "From", class: "wide-only", cell: (row) => row.address || "–" },
    { title: "Requests/s", class: "num", cell: (row) => count(row.requests) },
    { title: ofCallers ? "In/s" : "Written/s", class: "num", cell: (row) => size(row.received_bytes) },
    { title: ofCallers ? "Out/s" : "Read/s", class: "num", cell: (row) => size(row.sent_bytes) },
    { title: "Watches", class: "num", cell: (row) => count(row.watches) },
  ];
  if (ofCallers) columns.push({ title: "Connections", class: "num wide-only", cell: (row) => count(row.connections) });
  return table({ label: ofCallers ? "Callers" : "Busy subtrees", rows, key: nameKey, columns });
}

/**
 * Counting reads all keys. So it runs once, and again only after a click.
 * @param {Page} page
 * @param {object} scope
 */
function storedSizes(page, scope) {
  const body = h("div", null);
  /** @type {Map<string, SizeRow>} */
  const known = new Map();
  let [cursor, keys, bytes, pagesLeft] = ["", 0, 0, PAGES_MAX];
  const countPage = async (/** @type {AbortSignal} */ signal) => {
    const found = await call("admin/sizes", { ...scope, cursor }, { signal });
    if (!cursor) {
      known.clear();
      keys = bytes = 0;
    }
    for (const row of found.subtrees) {
      const before = known.get(nameKey(row)) ?? { keys: 0, stored_bytes: 0 };
      known.set(nameKey(row), {
        ...row,
        keys: before.keys + row.keys,
        stored_bytes: before.stored_bytes + row.stored_bytes,
      });
    }
    [cursor, keys, bytes] = [found.next_cursor, keys + found.keys, bytes + found.stored_bytes];
    pagesLeft = cursor ? pagesLeft - 1 : 0;
  };
  const countMore = () => {
    pagesLeft = PAGES_MAX;
    return updates.reload();
  };
  const updates = page.live(async (signal) => {
    if (pagesLeft === 0) return;
    try {
      while (pagesLeft > 0) await countPage(signal);
      const actions = [
        h("span", { class: "muted" }, `${size(bytes)} in ${cursor ? "the first " : ""}${plural(keys, "key")}`),
        button(cursor ? "Count more" : "Count again", countMore, { small: true }),
      ];
      render(body, card({ title: "Largest subtrees", actions, flush: true }, sizeTable([...known.values()])));
    } catch (error) {
      if (!isKind(error, "permission_denied")) throw error;
      pagesLeft = 0;
      render(body, card({}, denied("the stored sizes", error)));
    }
  });
  return body;
}

/** @param {SizeRow[]} rows */
function sizeTable(rows) {
  if (rows.length === 0) return h("p", { class: "card-body muted" }, "No keys.");
  return table({
    label: "Largest subtrees",
    rows: rows.sort((a, b) => b.stored_bytes - a.stored_bytes).slice(0, ROWS_MAX),
    key: nameKey,
    columns: [
      { title: "Subtree", cell: link },
      { title: "Keys", class: "num", cell: (row) => count(row.keys) },
      { title: "Stored", class: "num", cell: (row) => size(row.stored_bytes) },
    ],
  });
}

/** @param {object} row */
function nameKey(row) {
  return toBase64(bytesOf(row, "name"));
}

/**
 * A subtree leads to its children, and a key to its value.
 * @param {object} row
 */
function link(row) {
  const name = bytesOf(row, "name");
  // A read of all keys starts at the smallest one.
  if (name.length <= 1 && !name[0]) return "all keys";
  const target = name.at(-1) === SLASH ? href("load", field("prefix", name)) : href("keys", field("key", name));
  return h("a", { href: target }, userText(name, { mono: true }));
}
