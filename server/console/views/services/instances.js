// One page of the instances of a service.

import { call, isKind, read, writeOnce } from "../../lib/api.js";
import { ask } from "../../lib/dialog.js";
import { h, render } from "../../lib/dom.js";
import { duration } from "../../lib/format.js";
import { Pager } from "../../lib/pager.js";
import { href } from "../../lib/router.js";
import { state } from "../../lib/state.js";
import { plainText, shellWord, userText } from "../../lib/text.js";
import { badge, button, emptyState, loading, notice, searchBox, table, toast } from "../../lib/widgets.js";
import { chips, denied } from "../shared.js";

/**
 * @typedef {{ http?: string, tcp?: string, grpc?: string, ttl_ms?: number, status?: string, note?: string }} Check
 * @typedef {{ service: string, id: string, address: string, port: number, tags: string[], zone: string, weight: number,
 *   metadata: Record<string, string>, health: string, health_note: string, checks: Check[], mod_revision: number,
 *   malformed: string, expired: boolean, absent: boolean }} Instance
 */

const PAGE_SIZE = 25;
const WEIGHT_DEFAULT = 100;
/** @type {Map<unknown, [import('../../lib/widgets.js').Tone, string]>} */
const HEALTH = new Map([
  ["passing", ["ok", "Passing"]],
  ["warning", ["warn", "Warning"]],
  ["critical", ["bad", "Critical"]],
  ["maintenance", ["info", "Maintenance"]],
]);

/**
 * @param {HTMLElement} parent
 * @param {import('../../lib/router.js').Page} page
 * @param {{ name: string, signal: AbortSignal, total: () => number | undefined }} service
 */
export function showInstances(parent, page, { name, signal: life, total }) {
  const body = h("div", { class: "card-flush" }, loading());
  /** @type {Pager<string>} */
  const pager = new Pager(PAGE_SIZE, () => updates.reload());
  const results = new CheckResults();
  let prefix = "";
  const onSearch = (/** @type {string} */ text) => {
    prefix = text.trim();
    pager.reset();
    void updates.reload();
  };
  const search = searchBox({ label: "Id begins with", signal: life, onSearch });
  parent.replaceChildren(
    h("section", { class: "card" }, h("header", { class: "card-header" }, h("h2", null, userText(name)), search), body),
  );
  page.setTitle(name);

  const load = async (/** @type {AbortSignal} */ signal) => {
    const request = { service: name, worst: "maintenance", after: pager.after ?? before(prefix), limit: PAGE_SIZE };
    const answer = await read("discovery/resolve", request, { signal });
    const rows = /** @type {Instance[]} */ (answer.instances).filter(({ id }) => id.startsWith(prefix));
    await results.load(rows, signal);
    const next = answer.more && rows.length === answer.instances.length ? rows.at(-1)?.id : null;
    render(
      body,
      answer.protected &&
        notice("warn", "Most instances have expired at once. They stay listed, because they may still work."),
      rows.length > 0
        ? instanceTable(rows, results, updates.reload)
        : noInstances(name, Boolean(prefix || pager.after)),
      pager.controls({ shown: rows.length, next, total: prefix ? undefined : total() }),
    );
  };
  const updates = page.live(
    (signal) =>
      load(signal).catch((error) => {
        if (isKind(error, "permission_denied")) return render(body, denied("this service", error));
        if (isKind(error, "invalid_argument")) render(body);
        throw error;
        // The protection of a service ends without a new revision.
      }),
    { signal: life, everyMs: 5000 },
  );
}

/** The result of each check is only in the stored document. This reads the documents of a page that have changed. */
class CheckResults {
  /** @type {Map<string, { revision: number, checks: Check[] }>} */
  #known = new Map();

  /**
   * @param {Instance[]} instances
   * @param {AbortSignal} signal
   */
  async load(instances, signal) {
    const isFresh = (/** @type {Instance} */ it) => this.#known.get(it.id)?.revision === it.mod_revision;
    this.#known = new Map([...this.#known].filter(([id]) => instances.some((it) => it.id === id && isFresh(it))));
    const missing = instances.filter((it) => it.checks.length > 0 && !isFresh(it));
    // A transaction needs a quorum.
    if (missing.length === 0 || state.link !== "live") return;
    const { responses } = await call(
      "kv/txn",
      { then: missing.map((it) => ({ get: { key: keyOf(it) } })) },
      { signal },
    );
    missing.forEach(({ id, mod_revision }, at) =>
      this.#known.set(id, { revision: mod_revision, checks: checksOf(responses[at].get.kv?.value) }),
    );
  }

  /**
   * @param {Instance} instance
   * @returns {Check[]}
   */
  of({ id, checks }) {
    const stored = this.#known.get(id)?.checks ?? [];
    return checks.map((check, at) => ({ ...check, status: stored[at]?.status, note: String(stored[at]?.note ?? "") }));
  }
}

/** @param {string} [document] Any client may have written it. */
function checksOf(document = "{}") {
  try {
    const { checks } = JSON.parse(document);
    return Array.isArray(checks) ? checks : [];
  } catch {
    return [];
  }
}

/** @param {Instance} instance */
function keyOf({ service, id }) {
  return `/services/${service}/${id}`;
}

/**
 * A text just before all ids with this prefix. No id has a character from `~` on.
 * @param {string} prefix
 */
function before(prefix) {
  if (!/^[\w.-]*$/.test(prefix)) return "~";
  return prefix && `${prefix.slice(0, -1)}${String.fromCharCode(prefix.charCodeAt(prefix.length - 1) - 1)}~`;
}

/**
 * @param {Instance[]} rows
 * @param {CheckResults} results
 * @param {() => unknown} reload
 */
function instanceTable(rows, results, reload) {
  return table({
    label: "Instances",
    rows,
    key: ({ id }) => id,
    columns: [
      { title: "Instance", class: "instance", cell: identity },
      { title: "Health", cell: (it) => health(it, results.of(it)) },
      { title: "Labels", class: "wide-only", cell: labels },
      {
        title: "Maintenance",
        hideTitle: true,
        class: "num",
        cell: (it) => !it.malformed && maintenanceButton(it, reload),
      },
    ],
  });
}

/** @param {Instance} instance */
function identity(instance) {
  const { id, address, port, absent } = instance;
  const name = h("strong", null, userText(id));
  return [
    absent ? name : h("a", { href: href("keys", { key: keyOf(instance) }) }, name),
    address &&
      h(
        "div",
        { class: "detail" },
        userText(`${address.includes(":") ? `[${address}]` : address}:${port}`, { mono: true }),
      ),
  ];
}

/**
 * @param {Instance} instance
 * @param {Check[]} checks
 */
function health({ health, health_note, malformed, expired, absent }, checks) {
  const [tone, label] = (!malformed && HEALTH.get(health)) || ["bad", "Unreadable"];
  const note = malformed || (checks.some((check) => check.note === health_note) ? "" : health_note);
  return [
    h(
      "div",
      { class: "row" },
      badge(tone, label),
      expired && badge("warn", "Expired"),
      absent && badge("neutral", "Not registered"),
      note && userText(note, { max: 1024 }),
    ),
    checks.length > 0 && h("ul", { class: "checks", "aria-label": "Checks" }, checks.map(checkResult)),
  ];
}

/** @param {Check} check */
function checkResult({ http, tcp, grpc, ttl_ms = 0, status, note }) {
  const [tone, label] = HEALTH.get(status) ?? ["neutral", "No result"];
  const target = http ?? (tcp ? `TCP ${tcp}` : grpc ? `gRPC ${grpc}` : `Reports every ${duration(ttl_ms)}`);
  return h(
    "li",
    null,
    h("span", { class: `dot ${tone}`, role: "img", "aria-label": label, title: label }),
    h(
      "span",
      null,
      h("span", { class: "muted" }, userText(target)),
      note && h("div", null, userText(note, { max: 1024 })),
    ),
  );
}

/** @param {Instance} instance */
function labels({ tags, zone, weight, metadata }) {
  const pairs = Object.entries(metadata).map(([name, value]) => `${name}=${value}`);
  return chips([
    zone && `zone ${zone}`,
    ...tags,
    weight > 0 && weight !== WEIGHT_DEFAULT ? `weight ${weight}` : "",
    ...pairs,
  ]);
}

/**
 * @param {Instance} instance
 * @param {() => unknown} reload
 */
function maintenanceButton({ service, id, health }, reload) {
  const on = health !== "maintenance";
  const change = async () => {
    const note = h("input", { maxlength: 256, autofocus: true, placeholder: "Optional" });
    const effect = on
      ? " gets no more traffic from clients that look it up. This lasts even if its program restarts."
      : " gets traffic again as soon as it is healthy.";
    const isDone = await ask({
      title: on ? "Begin maintenance?" : "End maintenance?",
      body: [
        h("p", null, h("strong", null, userText(id)), effect),
        on && h("label", { class: "field" }, "Reason", note),
      ],
      confirm: on ? "Begin maintenance" : "End maintenance",
      action: () => writeOnce("discovery/set-maintenance", { service, id, on, note: note.value }),
    });
    if (!isDone) return;
    toast(userText(id), on ? " is in maintenance." : " is no longer in maintenance.");
    reload();
  };
  const label = on ? "Maintenance" : "End maintenance";
  return button(label, change, { small: true, label: `${label} of ${plainText(id)}` });
}

/**
 * @param {string} name
 * @param {boolean} isFiltered
 */
function noInstances(name, isFiltered) {
  if (isFiltered) return emptyState({ icon: "search", title: "No instance matches" });
  const command = `quorate service register ${shellWord(name)} ${shellWord(`${name}-1`)} --address 10.0.0.7 --port 8080`;
  return emptyState({ icon: "services", title: "No instances", command });
}
