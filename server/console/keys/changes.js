// Saves, creates and deletes keys.
//
// Invariants:
// - Each write has a precondition. It replaces or deletes only what the user has seen or was told about.

import { call, isKind, write } from "../lib/api.js";
import { bytesOf, field, toBytes } from "../lib/bytes.js";
import { ask } from "../lib/dialog.js";
import { h, render } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { below, covers, only, readable } from "../lib/rights.js";
import { userText } from "../lib/text.js";
import { notice, toast } from "../lib/widgets.js";
import { Editor } from "./editor.js";
import { pathOf } from "./paths.js";

/** @typedef {import('./paths.js').KeyValue} KeyValue */
/** @typedef {import('../lib/rights.js').KeyRange} KeyRange */
/** @typedef {{ total: number, revision: number, examples: Uint8Array[] }} Counted */

/** The native API deletes at most this many keys in one command. */
const DELETE_KEYS_MAX = 10_000;
const EXAMPLES = 5;

/**
 * Writes a value if the key is still as in `base`. The key keeps its lease. Returns false after a concurrent change.
 * @param {Uint8Array} key
 * @param {Uint8Array} value
 * @param {KeyValue | null} base `null`: the key must not exist.
 */
export async function compareAndSet(key, value, base) {
  const condition = base
    ? { expect: { mod_revision: base.mod_revision }, keep_lease: true }
    : { expect: { absent: true } };
  try {
    await write("kv/put", { ...field("key", key), ...field("value", value), ...condition });
    return true;
  } catch (error) {
    if (isKind(error, "precondition")) return false;
    throw error;
  }
}

/**
 * Asks for a new key, and returns it once it exists.
 * @param {string} prefix
 */
export async function createKey(prefix) {
  const name = h("input", {
    class: "mono",
    value: prefix,
    required: true,
    autofocus: true,
    spellcheck: "false",
    dir: "ltr",
  });
  name.setSelectionRange(prefix.length, prefix.length);
  const editor = new Editor(new Uint8Array());
  const action = async () => {
    const key = toBytes(name.value);
    if (name.value !== name.value.trim()) throw new Error("the key begins or ends with a space; remove it");
    if (name.value.startsWith("/") && !pathOf(key))
      throw new Error("a path needs a name after each slash, such as /config/db/url");
    if (!(await compareAndSet(key, editor.value(), null)))
      throw new Error("this key exists already; open it to change its value");
  };
  const body = [h("label", { class: "field" }, "Key", name), h("div", { class: "field" }, "Value", editor.element)];
  return (await ask({ title: "New key", body, confirm: "Create", wide: true, action })) ? name.value : null;
}

/**
 * Asks, and deletes a key, or a path with all keys below it. Returns whether they are gone.
 * @param {Uint8Array} key
 * @param {boolean} withChildren
 */
export async function deleteKeys(key, withChildren) {
  const path = withChildren ? pathOf(key) : null;
  const { ranges: allowed } = await readable();
  const ranges = path ? [only(key), below(path)].filter((range) => covers(allowed, range)) : [only(key)];
  let counted = await countKeys(ranges);
  let deleted = 0;
  const body = h("div", { class: "stack" }, summary(key, counted));
  const action = async () => {
    const onProgress = (/** @type {number} */ more) => {
      deleted += more;
      render(body, h("p", { role: "status" }, `Deleted ${plural(deleted, "key")} so far.`));
    };
    if (await deleteUnchanged(ranges, counted, onProgress)) return true;
    counted = await countKeys(ranges);
    // An earlier attempt without an answer may have deleted keys too, so no text says that nothing was deleted.
    const done = deleted > 0 ? ` ${plural(deleted, "key")} went before that.` : "";
    render(
      body,
      notice("warn", `The keys have changed since this question.${done} Check the new count.`),
      summary(key, counted),
    );
    return false;
  };
  const isDone = await ask({
    title: path ? "Delete this directory?" : "Delete this key?",
    body,
    confirm: "Delete",
    danger: true,
    action,
  });
  if (isDone) toast(deleted > 0 ? `Deleted ${plural(deleted, "key")}.` : "The keys are already gone.");
  return isDone;
}

/**
 * @param {Uint8Array} key
 * @param {Counted} counted
 */
function summary(key, { total, examples }) {
  return [
    h("p", null, "This deletes ", h("strong", null, plural(total, "key")), " at ", userText(key, { mono: true }), "."),
    total > 1 &&
      h(
        "ul",
        { class: "examples" },
        examples.map((example) => h("li", null, userText(example, { mono: true, max: 120 }))),
        total > examples.length && h("li", { class: "muted" }, `and ${count(total - examples.length)} more`),
      ),
    total > DELETE_KEYS_MAX &&
      notice("info", `They go in steps of ${count(DELETE_KEYS_MAX)}, so other clients see the steps.`),
  ];
}

/** @param {KeyRange} range */
function bounds({ start, end }) {
  return { ...field("start", start), ...field("end", end) };
}

/**
 * Counts all ranges at one revision.
 * @param {KeyRange[]} ranges
 */
async function countKeys(ranges) {
  /** @type {Counted} */
  const counted = { total: 0, revision: 0, examples: [] };
  for (const range of ranges) {
    const all = await call("kv/range", { ...bounds(range), count_only: true, revision: counted.revision });
    counted.revision ||= all.header.revision;
    counted.total += all.count;
    const { kvs } = await call("kv/range", {
      ...bounds(range),
      keys_only: true,
      limit: EXAMPLES,
      revision: counted.revision,
    });
    counted.examples = [...counted.examples, ...kvs.map((/** @type {KeyValue} */ kv) => bytesOf(kv, "key"))].slice(
      0,
      EXAMPLES,
    );
  }
  return counted;
}

/**
 * Returns false at the first step that has a key which was written after the count.
 * @param {KeyRange[]} ranges
 * @param {Counted} counted
 * @param {(deleted: number) => void} onProgress
 */
async function deleteUnchanged(ranges, { total, revision }, onProgress) {
  const step = async (/** @type {KeyRange[]} */ parts) => {
    const compares = parts.map(({ start, end }) => ({
      ...field("key", start),
      ...field("range_end", end),
      relation: "less",
      mod_revision: revision + 1,
    }));
    const then = parts.map(({ start, end }) => ({
      delete: { ...field("key", start), ...field("end", end), scope: "range" },
    }));
    const { succeeded, responses } = await write("kv/txn", { compares, then });
    if (succeeded)
      onProgress(responses.reduce((/** @type {number} */ sum, /** @type {any} */ it) => sum + it.delete.deleted, 0));
    return succeeded;
  };
  if (total <= DELETE_KEYS_MAX) return step(ranges);
  for (const { start, end } of ranges) {
    for (let from = start, more = true; more;) {
      const page = await call("kv/range", { ...bounds({ start: from, end }), keys_only: true, limit: DELETE_KEYS_MAX });
      more = page.more;
      const to = more ? only(bytesOf(page.kvs.at(-1), "key")).end : end;
      if (!(await step([{ start: from, end: to }]))) return false;
      from = to;
    }
  }
  return true;
}
