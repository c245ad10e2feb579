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
import { userOf } from "./inspect.js";
import { NoteField } from "./log.js";
import { pathOf } from "./paths.js";
import { refuseDamaged } from "./sealed.js";

/** @typedef {import('./paths.js').KeyValue} KeyValue */
/** @typedef {import('../lib/rights.js').KeyRange} KeyRange */
/** @typedef {import('./inspect.js').Inspected} Inspected */
/**
 * @typedef {object} Counted
 * @property {number} total
 * @property {number} revision
 * @property {Inspected[]} examples
 * @property {number} used The number of keys that a session, a lock, a job or a registration uses.
 * @property {Inspected[]} usedExamples
 * @property {KeyRange[]} steps In order. Each fits into one command.
 */

/** The native API deletes at most this many keys in one command. */
const DELETE_KEYS_MAX = 10_000;
/** A slow member describes this many keys well within the time-out of a request. */
const STEP_KEYS = 2000;
const EXAMPLES = 5;

/**
 * Writes a value if the key is still as in `base`. The key keeps its lease. Returns false after a concurrent change.
 * @param {Uint8Array} key
 * @param {Uint8Array} value
 * @param {KeyValue | null} base `null`: the key must not exist.
 * @param {{ attributes?: string, note?: string }} [options] Without attributes, the key keeps its own.
 */
export async function compareAndSet(key, value, base, { attributes, note } = {}) {
  const expect = base ? { mod_revision: base.mod_revision } : { absent: true };
  const edit = { ...field("key", key), ...field("value", value), expect };
  try {
    if (attributes === undefined) await write("kv/put", { ...edit, keep_lease: base !== null, note });
    else await write("kv/apply", { edits: [{ ...edit, attributes, force: Boolean(base?.lease_id) }], note });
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
  const [editor, note] = [new Editor(new Uint8Array()), new NoteField()];
  const action = async () => {
    const key = toBytes(name.value);
    if (name.value !== name.value.trim()) throw new Error("the key begins or ends with a space; remove it");
    if (name.value.startsWith("/") && !pathOf(key))
      throw new Error("a path needs a name after each slash, such as /config/db/url");
    refuseDamaged(editor.value(), []);
    if (!(await compareAndSet(key, editor.value(), null, note.fields())))
      throw new Error("this key exists already; open it to change its value");
  };
  const body = [
    h("label", { class: "field" }, "Key", name),
    h("div", { class: "field" }, "Value", editor.element),
    note.element,
  ];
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
  const note = new NoteField();
  const body = h("div", { class: "stack" }, summary(key, counted, withChildren));
  const action = async () => {
    const onProgress = (/** @type {number} */ more) => {
      deleted += more;
      render(body, h("p", { role: "status" }, `Deleted ${plural(deleted, "key")} so far.`));
    };
    if (await deleteUnchanged(ranges, counted, note.fields(), onProgress)) return true;
    counted = await countKeys(ranges);
    // An earlier attempt without an answer may have deleted keys too, so no text says that nothing was deleted.
    const done = deleted > 0 ? ` ${plural(deleted, "key")} went before that.` : "";
    render(
      body,
      notice("warn", `The keys have changed since this question.${done} Check the new count.`),
      summary(key, counted, withChildren),
    );
    return false;
  };
  const isDone = await ask({
    title: path ? "Delete this directory?" : "Delete this key?",
    body: [body, note.element],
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
 * @param {boolean} withChildren
 */
function summary(key, { total, examples, used, usedExamples }, withChildren) {
  const name = (/** @type {Inspected} */ { kv }) => userText(bytesOf(kv, "key"), { mono: true, max: 120 });
  return [
    h("p", null, "This deletes ", h("strong", null, plural(total, "key")), " at ", userText(key, { mono: true }), "."),
    total > 1 &&
      h(
        "ul",
        { class: "examples" },
        examples.map((example) => h("li", null, name(example))),
        total > examples.length && h("li", { class: "muted" }, `and ${count(total - examples.length)} more`),
      ),
    used > 0 && [
      notice(
        "warn",
        h("strong", null, `${plural(used, "key")} ${used === 1 ? "is" : "are"} in use.`),
        " A deleted lock is free while its holder still works. A job without its record runs again.",
        " A deleted instance gets no traffic.",
      ),
      h(
        "ul",
        { class: "examples" },
        usedExamples.map((it) => h("li", null, name(it), " belongs to ", userText(userOf(it)))),
        used > usedExamples.length && h("li", { class: "muted" }, `and ${count(used - usedExamples.length)} more`),
      ),
    ],
    !withChildren &&
      examples[0]?.restricted &&
      notice("warn", "Its ACL goes too. If it has children, each ZooKeeper client can then list and delete them."),
    total > DELETE_KEYS_MAX &&
      notice("info", `They go in steps of ${count(STEP_KEYS)}, so other clients see the steps.`),
  ];
}

/** @param {KeyRange} range */
function bounds({ start, end }) {
  return { ...field("start", start), ...field("end", end) };
}

/**
 * Counts all ranges at one revision, and finds the keys that are in use.
 * @param {KeyRange[]} ranges
 */
async function countKeys(ranges) {
  /** @type {Counted} */
  const counted = { total: 0, revision: 0, examples: [], used: 0, usedExamples: [], steps: [] };
  for (const { start, end } of ranges) {
    for (let from = start, more = true; more;) {
      const request = { ...bounds({ start: from, end }), keys_only: true, limit: STEP_KEYS };
      const page = await call("kv/inspect", { ...request, revision: counted.revision });
      const used = page.keys.filter(userOf);
      counted.revision ||= page.header.revision;
      counted.total += page.keys.length;
      counted.used += used.length;
      counted.examples = [...counted.examples, ...page.keys].slice(0, EXAMPLES);
      counted.usedExamples = [...counted.usedExamples, ...used].slice(0, EXAMPLES);
      more = page.more;
      const to = more ? only(bytesOf(page.keys.at(-1).kv, "key")).end : end;
      counted.steps.push({ start: from, end: to });
      from = to;
    }
  }
  return counted;
}

/**
 * Returns false at the first step that has a key which was written after the count.
 * @param {KeyRange[]} ranges
 * @param {Counted} counted
 * @param {{ note?: string }} why
 * @param {(deleted: number) => void} onProgress
 */
async function deleteUnchanged(ranges, { total, revision, steps }, why, onProgress) {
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
    const { succeeded, responses } = await write("kv/txn", { compares, then, ...why });
    if (succeeded)
      onProgress(responses.reduce((/** @type {number} */ sum, /** @type {any} */ it) => sum + it.delete.deleted, 0));
    return succeeded;
  };
  if (total <= DELETE_KEYS_MAX) return step(ranges);
  // Children go first, so that an interrupted delete leaves none without the ACL of its parent.
  for (const part of [...steps].reverse()) if (!(await step([part]))) return false;
  return true;
}
