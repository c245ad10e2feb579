// The leases with their remaining time, or the keys of one.

import { call, isKind } from "../lib/api.js";
import { fromBase64, toBase64, toBytes } from "../lib/bytes.js";
import { h, render } from "../lib/dom.js";
import { duration } from "../lib/format.js";
import { Pager } from "../lib/pager.js";
import { userText } from "../lib/text.js";
import { card, emptyState, facts, loading, pageHeader, table } from "../lib/widgets.js";
import { backLink, denied, keyLink, leaseLink, rightsHint } from "./shared.js";

/**
 * @typedef {{ lease_id: string, granted_ttl_ms: number, remaining_ms: number, keys?: string[], keys_base64?: string[],
 *   next_cursor: string, session_api: string, session_name: string }} Lease
 */

/** Each lease of a page costs one request. */
const PAGE_SIZE = 20;
/** The heartbeat needs some of the browser's six connections too. */
const PARALLEL_REQUESTS = 2;
/** A lease of the list is read again after this time, however often the revision moves. */
const FRESH_MS = 2000;
const LISTED_KEYS = 2;
const KEYS_PAGE_SIZE = 50;

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const id = page.params.get("id");
  if (id) mountLease(root, page, id);
  else mountList(root, page);
}

/** @type {import('../lib/router.js').Mount} */
function mountList(root, page) {
  const body = h("div", null, loading());
  root.append(pageHeader("Leases", "When a lease is not renewed in time, the cluster deletes its keys"), body);
  /** @type {Pager<string>} */
  const pager = new Pager(PAGE_SIZE, () => updates.reload());
  /** @type {Map<string, { readAt: number, lease: Lease | null }>} */
  let known = new Map();
  const updates = page.live(
    async (signal) => {
      /** @type {{ lease_ids: string[], next_cursor: string }} */
      const { lease_ids: ids, next_cursor } = await call(
        "lease/list-leases",
        { page_size: PAGE_SIZE, cursor: pager.after },
        { signal },
      );
      known = new Map(
        [...known].filter(([id, { readAt }]) => ids.includes(id) && performance.now() - readAt < FRESH_MS),
      );
      const missing = ids.filter((id) => !known.has(id));
      await Promise.all(
        Array.from({ length: PARALLEL_REQUESTS }, async () => {
          for (let id; (id = missing.shift());)
            known.set(id, { readAt: performance.now(), lease: await listedLease(id, signal) });
        }),
      );
      const rows = ids.flatMap((id) => known.get(id)?.lease ?? []);
      render(
        body,
        card(
          { flush: true },
          rows.length > 0 ? leaseTable(rows) : !pager.after && !next_cursor && noLeases(),
          pager.controls({ shown: rows.length, next: next_cursor || null }),
        ),
      );
    },
    { everyMs: FRESH_MS },
  );
}

/**
 * Returns `null` if the lease has ended since the list, or has got a key that the user may not read.
 * @param {string} id
 * @param {AbortSignal} signal
 * @returns {Promise<Lease | null>}
 */
async function listedLease(id, signal) {
  try {
    const lease = await call(
      "lease/time-to-live",
      { lease_id: id, with_keys: true, page_size: LISTED_KEYS },
      { signal },
    );
    return lease.remaining_ms > 0 ? lease : null;
  } catch (error) {
    if (isKind(error, "permission_denied")) return null;
    throw error;
  }
}

/**
 * @param {HTMLElement} root
 * @param {import('../lib/router.js').Page} page
 * @param {string} id
 */
function mountLease(root, page, id) {
  const body = h("div", { class: "stack" }, loading());
  root.append(pageHeader(["Lease ", userText(id, { mono: true })], null, backLink("leases", "All leases")), body);
  page.setTitle(id);
  /** @type {Pager<string>} */
  const pager = new Pager(KEYS_PAGE_SIZE, () => updates.reload());
  const updates = page.live(
    async (signal) => {
      const request = { lease_id: id, with_keys: true, page_size: KEYS_PAGE_SIZE, cursor: pager.after };
      try {
        render(body, leaseCards(await call("lease/time-to-live", request, { signal }), pager));
      } catch (error) {
        if (isKind(error, "permission_denied")) render(body, card({}, denied("this lease", error)));
        else if (isKind(error, "invalid_argument")) render(body, card({}, noSuchLease()));
        else throw error;
      }
    },
    { everyMs: 900 },
  );
}

/**
 * @param {Lease} lease
 * @param {Pager<string>} pager
 */
function leaseCards(lease, pager) {
  if (lease.remaining_ms === 0) return card({}, noSuchLease());
  const rows = keysOf(lease);
  return [
    card(
      {},
      facts([
        ["Kind", kind(lease)],
        ["Time to live", duration(lease.granted_ttl_ms)],
        ["Remaining", remaining(lease)],
      ]),
    ),
    card(
      { title: "Keys", flush: true },
      rows.length > 0
        ? table({ label: "Keys", rows, key: toBase64, columns: [{ title: "Key", cell: keyLink }] })
        : h("p", { class: "card-body muted" }, "No keys."),
      pager.controls({ shown: rows.length, next: lease.next_cursor || null }),
    ),
  ];
}

/** @param {Lease[]} rows */
function leaseTable(rows) {
  const keys = (/** @type {Lease} */ lease) => [
    keysOf(lease).map((key) => h("div", null, keyLink(key))),
    keysOf(lease).length === 0 && h("span", { class: "muted" }, "none"),
    lease.next_cursor && h("div", { class: "detail" }, "and more"),
  ];
  return table({
    label: "Leases",
    rows,
    key: (lease) => lease.lease_id,
    columns: [
      { title: "Id", cell: (lease) => leaseLink(lease.lease_id) },
      { title: "Kind", class: "wide-only", cell: kind },
      { title: "Time to live", class: "num wide-only", cell: (lease) => duration(lease.granted_ttl_ms) },
      { title: "Remaining", cell: remaining },
      { title: "Keys", class: "wide-only", cell: keys },
    ],
  });
}

/**
 * Clients renew after a third of the time to live. So with less than a third left, a renewal is missing.
 * @param {Lease} lease
 */
function remaining({ remaining_ms, granted_ttl_ms }) {
  const share = Math.min(remaining_ms / granted_ttl_ms, 1);
  return h(
    "div",
    { class: "remaining" },
    h(
      "span",
      { class: `meter ${share < 1 / 3 ? "warn" : "info"}` },
      h("span", { style: { width: `${(100 * share).toFixed(1)}%` } }),
    ),
    duration(remaining_ms),
  );
}

/** @param {Lease} lease */
function keysOf({ keys = [], keys_base64 }) {
  return keys_base64?.map(fromBase64) ?? keys.map(toBytes);
}

/** @param {Lease} lease */
function kind({ session_api, session_name }) {
  const label =
    session_api === "zookeeper" ? "ZooKeeper session" : session_api === "consul" ? "Consul session" : "Lease";
  return [label, session_name && h("div", { class: "detail" }, userText(session_name, { max: 60 }))];
}

function noLeases() {
  const text = ["Locks, instances and keys with a time to live have leases.", rightsHint("leases")];
  return emptyState({ icon: "clock", title: "No leases", text, command: "quorate put /workers/7 here --ttl 10m" });
}

function noSuchLease() {
  return emptyState({ icon: "clock", title: "No such lease", text: "It has expired, was revoked, or never existed." });
}
