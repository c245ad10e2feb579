// Small parts that several views use.

import { explain } from "../lib/api.js";
import { field } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { href } from "../lib/router.js";
import { state } from "../lib/state.js";
import { plainText, userText } from "../lib/text.js";
import { emptyState } from "../lib/widgets.js";

/** More labels would make a row too high. */
const CHIPS_MAX = 8;

/** @param {string[]} labels Empty ones are left out. */
export function chips(labels) {
  const all = labels.filter(Boolean);
  return h(
    "div",
    { class: "chips" },
    all
      .slice(0, CHIPS_MAX)
      .map((label) => h("span", { class: "chip", title: plainText(label) }, userText(label, { max: 40 }))),
    all.length > CHIPS_MAX && h("span", { class: "detail" }, `and ${count(all.length - CHIPS_MAX)} more`),
  );
}

/**
 * Explains why a list may be empty although the cluster has entries.
 * @param {string} things
 */
export function rightsHint(things) {
  return state.auth?.enabled && state.auth.caller !== "root" && ` You see only the ${things} that you may read.`;
}

/**
 * @param {string} thing
 * @param {unknown} error The refusal names the missing grant.
 */
export function denied(thing, error) {
  return emptyState({ icon: "lock", title: `You may not see ${thing}`, text: userText(explain(error), { max: 1200 }) });
}

/**
 * @param {string} view
 * @param {string} label
 */
export function backLink(view, label) {
  return h("a", { class: "button", href: href(view) }, icon("left"), label);
}

/** @param {Uint8Array} key */
export function keyLink(key) {
  return h("a", { href: href("keys", field("key", key)) }, userText(key, { mono: true }));
}

/** @param {string | null} id */
export function leaseLink(id) {
  return id ? h("a", { class: "mono", href: href("leases", { id }) }, id) : "–";
}
