// The rules, readers and rollouts of the open key or directory.
//
// Invariants:
// - A part stays hidden if it is empty, if the user may not see it, or if the member is too old for it.
// - Requests follow the clock, not the revision. Readers change without a revision, and their list asks all members.

import { call } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { Pager } from "../lib/pager.js";
import { userText } from "../lib/text.js";
import { badge, card, notice, table } from "../lib/widgets.js";
import { pathOf } from "./paths.js";
import { readChanges, rolloutView } from "./rollout.js";
import { freezeNotice, isUnavailable, readRules, rulesTable } from "./rules.js";

/**
 * @typedef {object} Reader
 * @property {{ path: string, name: string, session: string | null, revision: number, refused_revision: number,
 *   fault: string, candidate_id: number, candidate_fault: string, passive: boolean }} state
 * @property {string} [program]
 * @property {string} address
 * @property {'present' | 'left' | 'broken'} presence
 */
/** @typedef {import('./rollout.js').Rollout} Rollout */
/** @typedef {{ readers: Reader[], watcher_count: number, missing: string[], rollouts: Rollout[] }} Audience */

const PAGE_SIZE = 15;
/** The shortest pause between two requests. A step of a rollout usually takes much longer. */
const PAUSE_MS = 1500;
/** Rights and versions change rarely, so a refused request is repeated only after this time. */
const REFUSED_PAUSE_MS = 30_000;
/** @type {Audience} */
const NO_AUDIENCE = { readers: [], watcher_count: 0, missing: [], rollouts: [] };

export class SubtreePanels {
  freezes = h("div", { class: "stack", hidden: true });
  rollouts = h("div", { class: "stack", hidden: true });
  rules = h("div", { hidden: true });
  readers = h("div", { hidden: true });
  /** @type {Pager<number>} */
  #pager = new Pager(PAGE_SIZE, () => this.#drawReaders());
  #audience = NO_AUDIENCE;

  /**
   * @param {Uint8Array} key
   * @param {import('../lib/router.js').Page} page
   * @param {AbortSignal} life
   */
  constructor(key, page, life) {
    const path = pathOf(key);
    poll(page, life, async (signal) => {
      const rules = await readRules(signal, key).catch(orNull);
      show(this.freezes, rules?.map(freezeNotice));
      show(this.rules, rules?.length && card({ title: "Rules", flush: true }, rulesTable(rules)));
      return rules !== null;
    });
    if (path === null) return;
    poll(page, life, async (signal) => {
      /** @type {Audience | null} */
      const answer = await call("config/readers", { path }, { signal }).catch(orNull);
      for (const rollout of answer?.rollouts ?? []) {
        // The changes of a rollout stay the same, and may be large.
        const known = this.#audience.rollouts.find((it) => it.candidate_id === rollout.candidate_id);
        rollout.changes = known?.changes ?? (await readChanges(rollout, signal).catch(orNull)) ?? [];
      }
      const { readers, rollouts } = (this.#audience = answer ?? NO_AUDIENCE);
      readers.sort((a, b) => rank(a) - rank(b));
      show(
        this.rollouts,
        rollouts.map((it) => rolloutView(it, readers, path)),
      );
      this.#drawReaders();
      return answer !== null;
    });
  }

  #drawReaders() {
    const { readers, watcher_count: watchers, missing } = this.#audience;
    if ((this.#pager.after ?? 0) >= readers.length) this.#pager.reset();
    const first = this.#pager.after ?? 0;
    const rows = readers.slice(first, first + PAGE_SIZE);
    const next = first + PAGE_SIZE < readers.length ? first + PAGE_SIZE : null;
    const body = [
      missing.length > 0 && h("div", { class: "card-body", key: "missing" }, missingNotice(missing)),
      rows.length > 0 && readersTable(rows),
      this.#pager.controls({ shown: rows.length, next, total: readers.length }),
      watchers > 0 &&
        h("p", { class: "pager muted" }, `${plural(watchers, "other watcher")}. Watchers never get a candidate.`),
    ];
    show(this.readers, body.some(Boolean) && card({ title: "Readers", flush: true }, body));
  }
}

/**
 * Repeats `load` while the tab is visible. A slow answer lengthens the pause.
 * @param {import('../lib/router.js').Page} page
 * @param {AbortSignal} life
 * @param {(signal: AbortSignal) => Promise<boolean>} load Returns false if the member has refused.
 */
function poll(page, life, load) {
  let dueAt = 0;
  const loadIfDue = async (/** @type {AbortSignal} */ signal) => {
    const start = performance.now();
    if (start < dueAt) return;
    const pauseMs = (await load(signal)) ? PAUSE_MS : REFUSED_PAUSE_MS;
    dueAt = performance.now() + Math.max(pauseMs, 3 * (performance.now() - start));
  };
  page.live(loadIfDue, { signal: life, everyMs: 0 });
}

/** @param {unknown} error */
function orNull(error) {
  if (isUnavailable(error)) return null;
  throw error;
}

/**
 * @param {HTMLElement} slot
 * @param {import('../lib/dom.js').Content} content
 */
function show(slot, content) {
  render(slot, content || null);
  slot.hidden = !slot.hasChildNodes();
}

/**
 * Readers with a problem come first, and then those of a rollout. So the first page has them among thousands.
 * @param {Reader} reader
 */
function rank({ state, presence }) {
  if (presence === "broken" || state.candidate_fault || state.refused_revision > 0) return 0;
  return state.candidate_id > 0 ? 1 : 2;
}

/** @param {string[]} missing */
function missingNotice(missing) {
  const reasons = missing.map((reason) => h("div", null, userText(reason)));
  return notice("warn", `The readers of ${plural(missing.length, "member")} are missing.`, reasons);
}

/** @param {Reader[]} rows */
function readersTable(rows) {
  /** @type {import('../lib/widgets.js').Column<Reader>[]} */
  const columns = [
    {
      title: "Reader",
      cell: ({ state }) => [userText(state.name), h("div", { class: "detail" }, userText(state.path))],
    },
    { title: "Program", class: "wide-only", cell: ({ program }) => userText(program || "–") },
    { title: "Address", class: "wide-only", cell: ({ address }) => userText(address) },
    { title: "Revision", cell: ({ state }) => state.revision || "–" },
    { title: "State", cell: verdictView },
  ];
  return table({ label: "Readers", columns, rows, key: ({ state }) => `${state.session} ${state.name}` });
}

/** @param {Reader} reader */
function verdictView({ state, presence }) {
  /** @type {(label: string, fault: string) => import('../lib/dom.js').Content} */
  const refused = (label, fault) => [badge("bad", label), h("div", { class: "muted" }, userText(fault))];
  if (presence !== "present" && state.candidate_fault) return refused("Refused, and has gone", state.candidate_fault);
  if (presence === "left") return badge("neutral", "Left");
  if (presence === "broken") return badge("bad", "Connection broken");
  // A reader judges the tree and the candidate separately, so it may have a verdict on each.
  const verdicts = [
    state.refused_revision > 0 && refused(`Refused revision ${state.refused_revision}`, state.fault),
    state.candidate_id > 0 &&
      (state.candidate_fault
        ? refused("Refused the candidate", state.candidate_fault)
        : badge("info", "Has the candidate")),
  ];
  if (verdicts.some(Boolean)) return verdicts;
  return state.revision > 0 ? badge("ok", "Accepted") : badge("neutral", "No value yet");
}
