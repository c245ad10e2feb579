// The parts that all views share. Each function returns new nodes, which suits `render`.

import { h } from "./dom.js";
import { ago, dateTime } from "./format.js";
import { icon } from "./icons.js";
import { now } from "./state.js";

/** @typedef {import('./dom.js').Content} Content */
/** @typedef {import('./icons.js').IconName} IconName */
/** @typedef {'ok' | 'warn' | 'bad' | 'info' | 'neutral'} Tone */
/**
 * @template Row
 * @typedef {{ title: string, cell: (row: Row) => Content, class?: string, hideTitle?: boolean }} Column
 */
/**
 * @typedef {object} ButtonOptions
 * @property {IconName} [icon]
 * @property {'primary' | 'danger' | 'quiet'} [kind]
 * @property {boolean} [small]
 * @property {boolean} [disabled] The button keeps the focus.
 * @property {string} [label] The name for screen readers.
 * @property {string} [key] Tells `render` that this button is not its neighbour.
 */

const TOAST_MS = 5000;
/** A filter waits this long for the next letter. */
const TYPING_MS = 200;

export const toasts = h("div", { class: "toasts", role: "status" });

/**
 * @param {Content} title
 * @param {Content} [subtitle]
 * @param {...Content} actions
 */
export function pageHeader(title, subtitle, ...actions) {
  return h(
    "header",
    { class: "page-header" },
    h("div", null, h("h1", null, title), subtitle && h("p", { class: "muted" }, subtitle)),
    h("div", { class: "actions" }, actions),
  );
}

/**
 * @param {{ title?: Content, actions?: Content, flush?: boolean, key?: string }} options `flush` suits a table.
 * @param {...Content} content
 */
export function card({ title, actions, flush = false, key }, ...content) {
  return h(
    "section",
    { class: "card", key },
    title && h("header", { class: "card-header" }, h("h2", null, title), h("div", { class: "actions" }, actions)),
    h("div", { class: flush ? "card-flush" : "card-body" }, content),
  );
}

/**
 * @param {Content} label
 * @param {(event: MouseEvent) => unknown} onclick
 * @param {ButtonOptions} [options]
 */
export function button(label, onclick, options = {}) {
  return h(
    "button",
    {
      type: "button",
      key: options.key,
      class: ["button", options.kind, options.small && "small", !label && "square"].filter(Boolean).join(" "),
      "aria-label": options.label,
      "aria-disabled": options.disabled && "true",
      title: !label && options.label,
      onclick: !options.disabled && onclick,
    },
    options.icon && icon(options.icon),
    label,
  );
}

/**
 * @param {Tone} tone
 * @param {...Content} label
 */
export function badge(tone, ...label) {
  return h("span", { class: `badge ${tone}` }, label);
}

/**
 * @param {Tone} tone
 * @param {...Content} content
 */
export function notice(tone, ...content) {
  const isProblem = tone === "bad" || tone === "warn";
  return h(
    "div",
    { class: `notice ${tone}`, role: isProblem ? "alert" : null },
    icon(isProblem ? "alert" : "info"),
    h("div", null, content),
  );
}

/**
 * Draws all rows, so pass one page. A column's class may be `num` (right-aligned) or `wide-only`.
 * @template Row
 * @param {{ label: string, columns: Column<Row>[], rows: readonly Row[], key: (row: Row) => string | number }} options
 */
export function table({ label, columns, rows, key }) {
  const heads = columns.map((column) =>
    h("th", { scope: "col", class: column.class }, h("span", { class: column.hideTitle && "sr-only" }, column.title)),
  );
  const cells = (/** @type {Row} */ row) => columns.map((column) => h("td", { class: column.class }, column.cell(row)));
  return h(
    "div",
    { class: "table-scroll", tabindex: 0, role: "group", "aria-label": label },
    h(
      "table",
      { "aria-label": label },
      h("thead", null, h("tr", null, heads)),
      h(
        "tbody",
        null,
        rows.map((row) => h("tr", { key: key(row) }, cells(row))),
      ),
    ),
  );
}

/** @param {([string, Content] | false | null | undefined)[]} entries */
export function facts(entries) {
  return h(
    "dl",
    { class: "facts" },
    entries.map((entry) => entry && h("div", { key: entry[0] }, h("dt", null, entry[0]), h("dd", null, entry[1]))),
  );
}

/**
 * @template {string} Choice
 * @param {string} label
 * @param {[Choice, Content][]} choices
 * @param {string} chosen
 * @param {(choice: Choice) => unknown} choose
 */
export function segmented(label, choices, chosen, choose) {
  return h(
    "div",
    { class: "segmented", role: "group", "aria-label": label },
    choices.map(([choice, text]) =>
      h(
        "button",
        { type: "button", key: choice, "aria-pressed": String(choice === chosen), onclick: () => choose(choice) },
        text,
      ),
    ),
  );
}

/**
 * Build it once, outside of `render`. The key `/` moves the focus to the first one of a view.
 * @param {{ label: string, value?: string, signal?: AbortSignal, onSearch: (text: string) => unknown }} options
 */
export function searchBox({ label, value = "", signal, onSearch }) {
  let timer = 0;
  const oninput = () => {
    clearTimeout(timer);
    timer = window.setTimeout(() => input.isConnected && !signal?.aborted && onSearch(input.value), TYPING_MS);
  };
  const input = h("input", {
    type: "search",
    "aria-label": label,
    placeholder: label,
    spellcheck: "false",
    value,
    oninput,
  });
  return h("div", { class: "search" }, icon("search"), input);
}

/** @param {{ icon: IconName, title: string, text?: Content, command?: string }} options `command` fills the view. */
export function emptyState(options) {
  return h(
    "div",
    { class: "empty", key: "empty" },
    h("div", { class: "empty-icon" }, icon(options.icon)),
    h("h2", null, options.title),
    options.text && h("p", { class: "muted" }, options.text),
    options.command && command(options.command),
  );
}

export function loading() {
  return h("p", { class: "loading muted", key: "loading" }, "Loading…");
}

/** @param {string} text Quote user data in it with `shellWord`. */
export function command(text) {
  return h("div", { class: "command" }, h("code", null, text), copyButton("Copy the command", text));
}

/**
 * Browsers offer the clipboard only with TLS or on localhost. Elsewhere there is no button.
 * @param {string} label
 * @param {string} text
 */
export function copyButton(label, text) {
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => toast("Copied."),
      () => toast("The browser has refused to copy."),
    );
  return window.isSecureContext && button("", copy, { icon: "copy", kind: "quiet", small: true, label });
}

/**
 * `3 min ago`, with the exact time as its tooltip.
 * @param {number} unixMs
 */
export function timeAgo(unixMs) {
  return unixMs > 0 ? h("time", { title: dateTime(unixMs) }, ago(now() - unixMs)) : "–";
}

/**
 * Confirms an action for a few seconds. Errors belong where they stay visible.
 * @param {...Content} content
 */
export function toast(...content) {
  const element = h("div", { class: "toast" }, content);
  toasts.replaceChildren(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
