// The locks and elections of all APIs, or the holders and the queue of one.

import { read, writeOnce } from "../lib/api.js";
import { bytesOf, bytesParam, compareBytes, field, toBase64 } from "../lib/bytes.js";
import { ask } from "../lib/dialog.js";
import { h, render } from "../lib/dom.js";
import { count, dateTime, duration } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { Pager } from "../lib/pager.js";
import { href, navigate } from "../lib/router.js";
import { now, subscribe } from "../lib/state.js";
import { plainText, shellWord, userText } from "../lib/text.js";
import {
  badge,
  button,
  card,
  emptyState,
  loading,
  notice,
  pageHeader,
  searchBox,
  table,
  toast,
} from "../lib/widgets.js";
import { backLink, chips, keyLink, leaseLink, rightsHint } from "./shared.js";

/**
 * @typedef {{ lease_id: string | null, mode: string, permits: number, owner: string, metadata: Record<string, string>,
 *   token: number, since_unix_ms: number, delaying: boolean }} Contender
 * @typedef {{ holders: Contender[], waiters: Contender[], waiting: number, is_election: boolean,
 *   kind: 'contenders' | 'held_key' | 'node_queue' }} Lock
 * @typedef {import('../lib/router.js').Page} Page
 * @typedef {import('../lib/dom.js').Content} Content
 */

const PAGE_SIZE = 50;
/** A row of the list shows this many holders. */
const LISTED_HOLDERS = 3;
/** The page of a lock shows this many holders, and this many waiters. The API lists no more waiters. */
const CONTENDERS_MAX = 100;
/** The locks of other APIs. They have no token, and end only with their session. */
const OTHER_KINDS = new Map([
  ["held_key", { label: "Consul lock", note: "Consul's clients wait without a queue, so the waiters are unknown." }],
  [
    "node_queue",
    {
      label: "ZooKeeper queue",
      note: "The first node holds a lock, or leads. With a read lock or a semaphore, later nodes may hold too.",
    },
  ],
]);

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const name = bytesParam(page.params, "name");
  if (name) mountLock(root, page, name);
  else mountList(root, page);
}

/** @type {import('../lib/router.js').Mount} */
function mountList(root, page) {
  const body = h("div", null, loading());
  /** @type {Pager<Uint8Array>} */
  const pager = new Pager(PAGE_SIZE, () => updates.reload());
  let prefix = page.params.get("prefix") ?? "";
  const onSearch = (/** @type {string} */ text) => {
    prefix = text;
    history.replaceState(null, "", href("locks", { prefix }));
    pager.reset();
    void updates.reload();
  };
  const search = searchBox({ label: "Name begins with", value: prefix, signal: page.signal, onSearch });
  root.append(pageHeader("Locks and elections", "Who holds them, and who waits", search), body);
  const show = clocked(body, page);
  const updates = page.live(async (signal) => {
    const request = { prefix, ...field("after", pager.after ?? ""), limit: PAGE_SIZE, waiters_max: 1 };
    const { locks, more } = await read("lock/list", request, { signal });
    show(() =>
      card(
        { flush: true },
        locks.length > 0 ? lockTable(locks, updates.reload) : noLocks(Boolean(prefix || pager.after)),
        pager.controls({ shown: locks.length, next: more && locks.length > 0 ? bytesOf(locks.at(-1), "name") : null }),
      ),
    );
  });
}

/**
 * @param {HTMLElement} root
 * @param {Page} page
 * @param {Uint8Array} name
 */
function mountLock(root, page, name) {
  page.setTitle(name);
  const show = clocked(root, page);
  const header = (/** @type {Content} */ subtitle) =>
    pageHeader(userText(name), subtitle, backLink("locks", "All locks"));
  show(() => [header(null), loading()]);
  const updates = page.live(async (signal) => {
    const { locks } = await read(
      "lock/list",
      { ...field("prefix", name), limit: 1, waiters_max: CONTENDERS_MAX },
      { signal },
    );
    /** @type {Lock[]} */
    const named = locks.filter((/** @type {Lock} */ it) => compareBytes(bytesOf(it, "name"), name) === 0);
    show(() =>
      named.length > 0
        ? [header(named.map(kind)), named.map((lock) => [holderCard(lock, updates.reload), queueCard(lock)])]
        : [header(null), card({}, freeLock(name))],
    );
  });
}

/**
 * Returns a function that sets the content of `parent`. Each heartbeat draws it again, so ages grow without requests.
 * @param {HTMLElement} parent
 * @param {Page} page
 */
function clocked(parent, page) {
  /** @type {(() => Content) | null} */
  let content = null;
  subscribe(() => content && render(parent, content()), page.signal);
  return (/** @type {() => Content} */ next) => render(parent, (content = next)());
}

/**
 * @param {Lock[]} locks
 * @param {() => unknown} reload
 */
function lockTable(locks, reload) {
  /** @type {(cell: (holder: Contender, lock: Lock) => Content) => (lock: Lock) => Content} */
  const perHolder = (cell) => (lock) =>
    lock.holders.slice(0, LISTED_HOLDERS).map((it) => h("div", { key: it.token }, cell(it, lock)));
  const urlOf = (/** @type {Lock} */ lock) => href("locks", field("name", bytesOf(lock, "name")));
  const holders = (/** @type {Lock} */ lock) => [
    h("div", null, perHolder(holderName)(lock)),
    lock.holders.length > LISTED_HOLDERS &&
      h("div", { class: "detail" }, `and ${count(lock.holders.length - LISTED_HOLDERS)} more`),
  ];
  const action = (/** @type {Lock} */ lock) =>
    lock.holders.length === 1
      ? !OTHER_KINDS.has(lock.kind) && releaseButton(lock, lock.holders[0], reload)
      : button("Holders", () => navigate(urlOf(lock)), {
          small: true,
          label: `Holders of ${plainText(bytesOf(lock, "name"))}`,
        });
  return table({
    label: "Locks and elections",
    rows: locks,
    key: (lock) => lock.kind + toBase64(bytesOf(lock, "name")),
    columns: [
      {
        title: "Name",
        cell: (lock) => h("a", { href: urlOf(lock) }, h("strong", null, userText(bytesOf(lock, "name")))),
      },
      { title: "Kind", class: "wide-only", cell: kind },
      { title: "Holder", cell: holders },
      {
        title: "Token",
        class: "num wide-only",
        cell: perHolder((it) => h("span", { class: "mono" }, it.token || "–")),
      },
      { title: "Age", class: "num", cell: perHolder(age) },
      { title: "Queue", class: "wide-only", cell: queue },
      { title: "Action", hideTitle: true, class: "num wide-only", cell: action },
    ],
  });
}

/**
 * @param {Lock} lock
 * @param {() => unknown} reload
 */
function holderCard(lock, reload) {
  const title = lock.is_election ? "Leader" : lock.holders.length === 1 ? "Holder" : "Holders";
  const other = OTHER_KINDS.get(lock.kind);
  return card(
    { title, flush: true, key: `holders ${lock.kind}` },
    table({
      label: title,
      rows: lock.holders.slice(0, CONTENDERS_MAX),
      key: (it) => it.token,
      columns: [
        { title: lock.is_election ? "Value" : "Owner", cell: (it) => [holderName(it, lock), metadata(it)] },
        { title: "Lease", class: "wide-only", cell: (it) => leaseLink(it.lease_id) },
        other
          ? { title: "Key", cell: (it) => keyLink(bytesOf(it, "key")) }
          : { title: "Token", class: "num", cell: (it) => h("span", { class: "mono" }, it.token) },
        { title: "Age", class: "num", cell: age },
        { title: "Action", hideTitle: true, class: "num", cell: (it) => !other && releaseButton(lock, it, reload) },
      ],
    }),
    omitted(lock.holders.length - CONTENDERS_MAX),
    other && h("p", { class: "pager muted" }, other.note),
  );
}

/** @param {Lock} lock */
function queueCard({ waiters, waiting, is_election, kind }) {
  if (kind === "held_key") return null;
  const key = `queue ${kind}`;
  if (waiting === 0) return card({ title: "Queue", key }, h("p", { class: "muted" }, "No client waits."));
  return card(
    { title: "Queue", flush: true, key },
    table({
      label: "Queue",
      rows: waiters,
      key: (it) => toBase64(bytesOf(it, "key")),
      columns: [
        { title: "Position", class: "position", cell: (it) => waiters.indexOf(it) + 1 },
        { title: "Owner", cell: (it) => [ownerName(it), metadata(it)] },
        kind === "node_queue"
          ? { title: "Key", cell: (it) => keyLink(bytesOf(it, "key")) }
          : { title: "Mode", cell: (it) => (is_election ? "candidate" : it.mode) },
        { title: "Lease", class: "wide-only", cell: (it) => leaseLink(it.lease_id) },
        { title: "Waits for", class: "num", cell: age },
      ],
    }),
    omitted(waiting - waiters.length),
  );
}

/** @param {number} rows */
function omitted(rows) {
  return rows > 0 && h("p", { class: "pager muted" }, `${count(rows)} more are not shown.`);
}

/** @param {Lock} lock */
function kind({ is_election, holders, kind: stored }) {
  if (is_election) return badge("info", icon("crown"), "Election");
  const { mode, permits } = holders[0] ?? {};
  const label =
    mode === "permit"
      ? `${count(holders.length)} of ${count(permits)} permits`
      : mode === "shared"
        ? "Shared lock"
        : "Lock";
  return badge("neutral", icon("lock"), OTHER_KINDS.get(stored)?.label ?? label);
}

/**
 * @param {Contender} holder
 * @param {Lock} lock
 */
function holderName(holder, lock) {
  return h(
    "span",
    null,
    lock.is_election ? userText(bytesOf(lock, "leader_value"), { max: 120 }) : ownerName(holder),
    holder.delaying && [" ", badge("warn", "Lock delay")],
  );
}

/** @param {Contender} contender */
function ownerName({ owner, lease_id }) {
  return owner ? userText(owner) : h("span", { class: "muted" }, `lease ${lease_id}`);
}

/** @param {Contender} contender */
function metadata(contender) {
  return chips(Object.entries(contender.metadata).map(([name, value]) => `${name}=${value}`));
}

/** @param {Contender} contender */
function age({ since_unix_ms }) {
  const ms = now() - since_unix_ms;
  return h("time", { title: `In the queue since ${dateTime(since_unix_ms)}` }, ms < 1000 ? "0 s" : duration(ms));
}

/** @param {Lock} lock */
function queue({ waiting, waiters: [next], kind }) {
  if (kind === "held_key") return h("span", { class: "muted" }, "unknown");
  if (waiting === 0) return h("span", { class: "muted" }, "empty");
  return [
    `${count(waiting)} waiting`,
    next?.owner && h("div", { class: "detail" }, "next: ", userText(next.owner, { max: 60 })),
  ];
}

/**
 * The request names the token, so it never ends the hold of a later holder.
 * @param {Lock} lock
 * @param {Contender} holder
 * @param {() => unknown} reload
 */
function releaseButton(lock, holder, reload) {
  const name = bytesOf(lock, "name");
  const release = async () => {
    let wasHeld = false;
    const isDone = await ask({
      title: lock.is_election ? "Remove the leader by force?" : "Release the lock by force?",
      body: [
        h(
          "p",
          null,
          h("strong", null, holderName(holder, lock)),
          ` loses `,
          h("strong", null, userText(name)),
          `, with the token ${holder.token}.`,
        ),
        notice(
          "warn",
          "The holder may still be working when the next one begins. Only a resource that checks the token is safe.",
        ),
      ],
      confirm: "Force release",
      danger: true,
      action: async () => {
        wasHeld = Boolean(
          (await writeOnce("lock/force-release", { ...field("name", name), token: holder.token })).released,
        );
      },
    });
    if (!isDone) return;
    toast(wasHeld ? ["Released ", userText(name), "."] : "That hold had already ended.");
    reload();
  };
  return button("Release", release, {
    small: true,
    kind: "danger",
    label: `Release ${plainText(name)} with the token ${holder.token}`,
  });
}

/** @param {boolean} isFiltered */
function noLocks(isFiltered) {
  if (isFiltered) return emptyState({ icon: "search", title: "No lock or election matches" });
  const text = ["A lock or an election appears while a client holds it.", rightsHint("locks")];
  return emptyState({ icon: "unlock", title: "No locks are held", text, command: "quorate lock backup -- sleep 600" });
}

/** @param {Uint8Array} name */
function freeLock(name) {
  const text = ["The page shows the next holder at once.", rightsHint("locks")];
  const command = name[0] === "-".charCodeAt(0) ? undefined : `quorate lock ${shellWord(name)} -- sleep 600`;
  return emptyState({ icon: "unlock", title: "No holder", text, command });
}
