// A running rollout: its progress in each program, its changes, and the button that aborts it.
//
// Invariants:
// - The button ends only the rollout that the user has seen, and never a later one at the same path.

import { call, write } from "../lib/api.js";
import { bytesOf } from "../lib/bytes.js";
import { ask } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { userText } from "../lib/text.js";
import { badge, button, card, facts, table, timeAgo, toast } from "../lib/widgets.js";
import { diffView } from "./diff.js";
import { authorView } from "./author.js";
import { NoteField } from "./log.js";
import { subtreeLink } from "./rules.js";

/** @typedef {import('./subtree.js').Reader} Reader */
/** @typedef {Record<string, string>} Change It has `key`, `before` and `after`, as text or in base64. */
/**
 * @typedef {object} Rollout
 * @property {string} path
 * @property {number} candidate_id
 * @property {import('./author.js').Author} [author]
 * @property {string} step
 * @property {string[]} readers
 * @property {number} edits
 * @property {Change[]} [changes]
 */

/** A card is drawn again at each poll, so it has at most this many changes and programs. */
const SHOWN_MAX = 10;

/**
 * @param {Rollout} rollout
 * @param {AbortSignal} signal
 */
export async function readChanges({ path, candidate_id: id }, signal) {
  /** @type {{ rollouts: Rollout[] }} */
  const { rollouts } = await call("config/list-rollouts", { path }, { signal });
  return rollouts.find((it) => it.candidate_id === id)?.changes?.slice(0, SHOWN_MAX);
}

/**
 * @param {Rollout} rollout
 * @param {Reader[]} readers
 * @param {string} openPath
 */
export function rolloutView(rollout, readers, openPath) {
  const { path, candidate_id: id, author, step, edits, changes = [] } = rollout;
  const chosen = new Set(rollout.readers);
  const near = readers.filter(({ state, presence }) => presence === "present" && overlap(state.path, path));
  const holds = (/** @type {Reader} */ { state }) =>
    chosen.has(state.name) && state.candidate_id === id && !state.candidate_fault;
  // A rollout above the open path may have chosen readers of other paths, and the answer lacks those.
  const isComplete = path.length >= openPath.length;
  const actions = button("Abort", () => abort(rollout), { kind: "danger", small: true });
  const body = [
    facts([
      ["Step", userText(step || "–")],
      isComplete
        ? ["Chosen readers with the candidate", `${count(namesOf(near.filter(holds)).length)} of ${count(chosen.size)}`]
        : ["Chosen readers", count(chosen.size)],
      ["Started", timeAgo(author?.made_unix_ms ?? 0)],
      ["Author", authorView(author)],
    ]),
    isComplete && programsView(near, chosen, holds),
    changes.map(changeView),
    notShown(edits - changes.length, "change"),
  ];
  return card({ title: ["Rollout to ", subtreeLink(path)], key: path, actions }, h("div", { class: "stack" }, body));
}

/** @param {Rollout} rollout */
async function abort({ path, candidate_id: id }) {
  const note = new NoteField();
  const effect = ["The readers of ", userText(path, { mono: true }), " go back to the stored values."];
  const isAborted = await ask({
    title: "Abort this rollout?",
    body: [h("p", null, effect), note.element],
    confirm: "Abort the rollout",
    danger: true,
    action: () => write("config/abort", { path, candidate_id: id, ...note.fields() }),
  });
  if (isAborted) toast("Aborted the rollout.");
}

/**
 * @param {Reader[]} readers
 * @param {Set<string>} chosen
 * @param {(reader: Reader) => boolean} holds
 */
function programsView(readers, chosen, holds) {
  const active = readers.filter(({ state }) => !state.passive);
  const programs = [...new Set(active.map(({ program }) => program ?? ""))].sort();
  const rows = programs.slice(0, SHOWN_MAX).map((program) => {
    const own = active.filter((it) => (it.program ?? "") === program);
    return { program, names: namesOf(own), reached: namesOf(own.filter(holds)).length };
  });
  /** @type {import('../lib/widgets.js').Column<(typeof rows)[number]>[]} */
  const columns = [
    { title: "Program", cell: ({ program }) => userText(program || "–") },
    {
      title: "With the candidate",
      cell: ({ names, reached }) => `${count(reached)} of ${plural(names.length, "reader")}`,
    },
    { title: "Chosen", cell: ({ names }) => userText(names.filter((name) => chosen.has(name)).join(", ") || "–") },
  ];
  return [
    rows.length > 0 && table({ label: "Programs", columns, rows, key: ({ program }) => program }),
    notShown(programs.length - rows.length, "program"),
  ];
}

/** @param {Change} change */
function changeView(change) {
  const lacks = (/** @type {string} */ name) => (change[name] ?? change[`${name}_base64`]) === undefined;
  return [
    h(
      "div",
      { class: "row" },
      userText(bytesOf(change, "key"), { mono: true }),
      lacks("before") && badge("ok", "New"),
      lacks("after") && badge("bad", "Deleted"),
    ),
    diffView(bytesOf(change, "before"), bytesOf(change, "after"), ["Stored", "Candidate"]),
  ];
}

/**
 * @param {number} amount
 * @param {string} noun
 */
function notShown(amount, noun) {
  const verb = h("code", null, "quorate rollout status");
  return amount > 0 && h("p", { class: "muted" }, `${plural(amount, noun)} not shown. See `, verb, ".");
}

/**
 * Processes with one name count as one reader.
 * @param {Reader[]} readers
 */
function namesOf(readers) {
  return [...new Set(readers.map(({ state }) => state.name))].sort();
}

/**
 * @param {string} a
 * @param {string} b
 */
function overlap(a, b) {
  return a === "/" || b === "/" || `${a}/`.startsWith(`${b}/`) || b.startsWith(`${a}/`);
}
