// One page of the instances of a service, and the parts that the view Hosts shares with it.

import { isKind, read, writeOnce } from "../../lib/api.js";
import { ask } from "../../lib/dialog.js";
import { h, render } from "../../lib/dom.js";
import { duration } from "../../lib/format.js";
import { Pager } from "../../lib/pager.js";
import { href } from "../../lib/router.js";
import { plainText, shellWord, userText } from "../../lib/text.js";
import { badge, button, emptyState, loading, notice, searchBox, segmented, table, toast } from "../../lib/widgets.js";
import { chips, denied } from "../shared.js";

/**
 * @typedef {{ http?: string, tcp?: string, grpc?: string, ttl_ms?: number, status: string, note: string,
 *   id: string, name: string, notes: string }} Check
 * @typedef {{ service: string, id: string, address: string, port: number, tags: string[], zone: string, weight: number,
 *   metadata: Record<string, string>, health: string, health_note: string, checks: Check[],
 *   malformed: string, expired: boolean, absent: boolean, consul_id: string, host: string }} Instance
 */
/**
 * An instance or a host. `change` returns why it had no effect, or an empty text.
 * @typedef {{ name: string, health: string, change: (request: { on: boolean, note: string }) => Promise<string> }} Maintained
 */

const PAGE_SIZE = 25;
const WEIGHT_DEFAULT = 100;
const PROTECTED = "Most instances have expired at once. They stay listed, because they may still work.";
/** @type {[string, string][]} */
const CHOICES = [
  ["all", "All"],
  ["unhealthy", "Not passing"],
];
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
  const { filter, element } = filterControls(page, name, life, () => {
    pager.reset();
    void updates.reload();
  });
  const header = h("header", { class: "card-header" }, h("h2", null, userText(name)), element);
  parent.replaceChildren(h("section", { class: "card" }, header, body));
  page.setTitle(name);

  const load = async (/** @type {AbortSignal} */ signal) => {
    const { prefix, unhealthy } = filter;
    const request = { service: name, worst: "maintenance", unhealthy_only: unhealthy, limit: PAGE_SIZE };
    const answer = await read("discovery/resolve", { ...request, after: pager.after ?? before(prefix) }, { signal });
    const rows = /** @type {Instance[]} */ (answer.instances).filter(({ id }) => id.startsWith(prefix));
    const next = answer.more && rows.length === answer.instances.length ? rows.at(-1)?.id : null;
    const isFiltered = Boolean(prefix) || unhealthy;
    render(
      body,
      answer.protected && notice("warn", PROTECTED),
      rows.length > 0
        ? instanceTable(rows, updates.reload, hostLink)
        : noInstances(name, isFiltered || Boolean(pager.after)),
      pager.controls({ shown: rows.length, next, total: isFiltered ? undefined : total() }),
    );
  };
  const explainRefusal = (/** @type {unknown} */ error) => {
    if (isKind(error, "permission_denied")) return render(body, denied("this service", error));
    if (isKind(error, "invalid_argument")) render(body);
    throw error;
  };
  // The protection of a service ends without a new revision.
  const updates = page.live((signal) => load(signal).catch(explainRefusal), { signal: life, everyMs: 5000 });
}

/**
 * The controls keep `filter` and the URL up to date.
 * @param {import('../../lib/router.js').Page} page
 * @param {string} name
 * @param {AbortSignal} signal
 * @param {() => void} onChange
 */
function filterControls(page, name, signal, onChange) {
  const filter = { prefix: page.params.get("id") ?? "", unhealthy: page.params.has("unhealthy") };
  const change = (/** @type {Partial<typeof filter>} */ changes) => {
    Object.assign(filter, changes);
    history.replaceState(null, "", href("services", { name, id: filter.prefix, unhealthy: filter.unhealthy ? 1 : "" }));
    draw();
    onChange();
  };
  const choice = h("div");
  const choose = (/** @type {string} */ chosen) => change({ unhealthy: chosen === "unhealthy" });
  const draw = () => render(choice, segmented("Health", CHOICES, filter.unhealthy ? "unhealthy" : "all", choose));
  const onSearch = (/** @type {string} */ text) => change({ prefix: text.trim() });
  const search = searchBox({ label: "Id begins with", value: filter.prefix, signal, onSearch });
  draw();
  return { filter, element: h("div", { class: "actions" }, choice, search) };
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
 * @param {() => unknown} reload
 * @param {(instance: Instance) => import('../../lib/dom.js').Content} link Leads to the service or to the host.
 */
export function instanceTable(rows, reload, link) {
  return table({
    label: "Instances",
    rows,
    key: keyOf,
    columns: [
      { title: "Instance", class: "instance", cell: (it) => [identity(it), link(it)] },
      { title: "Health", cell: health },
      { title: "Labels", class: "wide-only", cell: labels },
      {
        title: "Maintenance",
        hideTitle: true,
        class: "num",
        cell: (it) => !it.malformed && maintenanceButton(maintenanceOf(it), reload),
      },
    ],
  });
}

/** @param {Instance} instance */
function identity(instance) {
  const { id, address, port, absent, consul_id } = instance;
  const name = h("strong", null, userText(id));
  return [
    absent ? name : h("a", { href: href("keys", { key: keyOf(instance) }) }, name),
    address &&
      h(
        "div",
        { class: "detail" },
        userText(`${address.includes(":") ? `[${address}]` : address}:${port}`, { mono: true }),
      ),
    consul_id && consul_id !== id && h("div", { class: "detail" }, "Consul ID ", userText(consul_id, { mono: true })),
  ];
}

/** @param {Instance} instance */
function hostLink({ host }) {
  return (
    host && h("div", { class: "detail" }, "Host ", h("a", { href: href("hosts", { name: host }) }, userText(host)))
  );
}

/** @param {Pick<Instance, "health" | "health_note" | "checks"> & Partial<Instance>} subject An instance or a host. */
export function health({ health, health_note, malformed, expired, absent, checks }) {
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
function checkResult({ http, tcp, grpc, ttl_ms = 0, status, note, id, name, notes }) {
  const [tone, label] = HEALTH.get(status) ?? ["neutral", "No result"];
  const target =
    http ?? (tcp ? `TCP ${tcp}` : grpc ? `gRPC ${grpc}` : ttl_ms > 0 && `Reports every ${duration(ttl_ms)}`);
  return h(
    "li",
    null,
    h("span", { class: `dot ${tone}`, role: "img", "aria-label": label, title: label }),
    h(
      "span",
      null,
      (name || id) && h("div", null, userText(name || id)),
      target && h("span", { class: "muted" }, userText(target)),
      notes && h("div", { class: "muted" }, userText(notes, { max: 1024 })),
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
 * @returns {Maintained}
 */
function maintenanceOf({ service, id, health }) {
  const change = async (/** @type {{ on: boolean, note: string }} */ request) => {
    const answer = await writeOnce("discovery/set-maintenance", { service, id, ...request });
    if (!request.on && answer.health === "maintenance") return " stays out of service: its host is in maintenance.";
    return "";
  };
  return { name: id, health, change };
}

/**
 * @param {Maintained} subject
 * @param {() => unknown} reload
 */
export function maintenanceButton({ name, health, change }, reload) {
  const on = health !== "maintenance";
  const onclick = async () => {
    const note = h("input", { maxlength: 256, autofocus: true, placeholder: "Optional" });
    const effect = on
      ? " gets no more traffic from clients that look it up. This lasts even if its program restarts."
      : " gets traffic again as soon as it is healthy.";
    let obstacle = "";
    const isDone = await ask({
      title: on ? "Begin maintenance?" : "End maintenance?",
      body: [
        h("p", null, h("strong", null, userText(name)), effect),
        on && h("label", { class: "field" }, "Reason", note),
      ],
      confirm: on ? "Begin maintenance" : "End maintenance",
      action: async () => void (obstacle = await change({ on, note: note.value })),
    });
    if (!isDone) return;
    toast(userText(name), obstacle || (on ? " is in maintenance." : " is no longer in maintenance."));
    reload();
  };
  const label = on ? "Maintenance" : "End maintenance";
  return button(label, onclick, { small: true, label: `${label} of ${plainText(name)}` });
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
