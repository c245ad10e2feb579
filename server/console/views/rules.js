// The Rules view: all rules that the user may see.

import { explain, isKind } from "../lib/api.js";
import { render } from "../lib/dom.js";
import { Pager } from "../lib/pager.js";
import { userText } from "../lib/text.js";
import { card, emptyState, loading, pageHeader } from "../lib/widgets.js";
import { isUnavailable, readRules, rulesTable } from "../keys/rules.js";
import { denied, rightsHint } from "./shared.js";

const PAGE_SIZE = 25;

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  /** @type {import('../keys/rules.js').Rule[]} */
  let rules = [];
  /** @type {Pager<number>} */
  const pager = new Pager(PAGE_SIZE, () => draw(list()));
  const draw = (/** @type {import('../lib/dom.js').Content} */ body) =>
    render(root, pageHeader("Rules", ["The limits and freezes of subtrees.", rightsHint("rules of subtrees")]), body);
  const list = () => {
    if ((pager.after ?? 0) >= rules.length) pager.reset();
    if (rules.length === 0) return card({}, noRules());
    const first = pager.after ?? 0;
    const rows = rules.slice(first, first + PAGE_SIZE);
    const next = first + PAGE_SIZE < rules.length ? first + PAGE_SIZE : null;
    return card({ flush: true }, rulesTable(rows), pager.controls({ shown: rows.length, next, total: rules.length }));
  };
  const load = async (/** @type {AbortSignal} */ signal) => {
    try {
      rules = await readRules(signal);
      draw(list());
    } catch (error) {
      if (!isUnavailable(error)) throw error;
      draw(card({}, isKind(error, "permission_denied") ? denied("the rules", error) : unsupported(error)));
    }
  };
  draw(loading());
  // Rules and their refusals change without a new revision.
  page.live(load, { everyMs: 2000 });
}

function noRules() {
  const text = "A rule limits the size of a subtree and the rate of its changes, or freezes it.";
  return emptyState({
    icon: "shield",
    title: "No rules",
    text,
    command: "quorate rule set /config --value-bytes 64KiB",
  });
}

/** @param {unknown} error */
function unsupported(error) {
  const text = ["The member may run an older version. ", userText(explain(error))];
  return emptyState({ icon: "shield", title: "This member cannot list rules", text });
}
