// The hosts with their health, or one host and the instances that run on it.

import { isKind, read, writeOnce } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { Pager } from "../lib/pager.js";
import { href } from "../lib/router.js";
import { userText } from "../lib/text.js";
import { badge, card, emptyState, facts, loading, pageHeader, searchBox, table } from "../lib/widgets.js";
import { health, instanceTable, maintenanceButton } from "./services/instances.js";
import { backLink, chips, denied, rightsHint } from "./shared.js";

/** @typedef {import('./services/instances.js').Instance} Instance */
/**
 * @typedef {{ name: string, address: string, metadata: Record<string, string>, agent: string, health: string,
 *   health_note: string, checks: Instance["checks"], aliases: string[], instances: number, healthy: number }} Host
 */

const PAGE_SIZE = 25;

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const name = page.params.get("name");
  if (name) mountHost(root, page, name);
  else mountList(root, page);
}

/** @type {import('../lib/router.js').Mount} */
function mountList(root, page) {
  const body = h("div", null, loading());
  /** @type {Pager<string>} */
  const pager = new Pager(PAGE_SIZE, () => updates.reload());
  let prefix = "";
  const onSearch = (/** @type {string} */ text) => {
    prefix = text.trim().toLowerCase();
    pager.reset();
    void updates.reload();
  };
  const search = searchBox({ label: "Name begins with", signal: page.signal, onSearch });
  root.append(pageHeader("Hosts", "The machines on which instances run", search), body);
  const updates = page.live(async (signal) => {
    /** @type {{ hosts: Host[], more: boolean }} */
    const { hosts, more } = await read(
      "discovery/hosts",
      { after: pager.after ?? before(prefix), limit: PAGE_SIZE },
      { signal },
    );
    const rows = hosts.filter(({ name }) => name.toLowerCase().startsWith(prefix));
    const next = more && rows.length === hosts.length ? rows.at(-1)?.name : null;
    const content = rows.length > 0 ? hostTable(rows) : noHosts(Boolean(prefix || pager.after));
    render(body, card({ flush: true }, content, pager.controls({ shown: rows.length, next })));
  });
}

/**
 * @param {HTMLElement} root
 * @param {import('../lib/router.js').Page} page
 * @param {string} name
 */
function mountHost(root, page, name) {
  const body = h("div", { class: "stack" }, loading());
  root.append(pageHeader(["Host ", userText(name)], null, backLink("hosts", "All hosts")), body);
  page.setTitle(name);
  /** @type {Pager<string>} */
  const pager = new Pager(PAGE_SIZE, () => updates.reload());
  const updates = page.live(async (signal) => {
    try {
      const answer = await read("discovery/describe-host", { name, after: pager.after, limit: PAGE_SIZE }, { signal });
      render(body, answer.host ? hostCards(answer, pager, updates.reload) : noSuchHost());
    } catch (error) {
      if (isKind(error, "permission_denied")) render(body, card({}, denied("this host", error)));
      else if (isKind(error, "invalid_argument")) render(body, noSuchHost());
      else throw error;
    }
  });
}

/**
 * @param {{ host: Host, instances: Instance[], more: boolean }} answer
 * @param {Pager<string>} pager
 * @param {() => unknown} reload
 */
function hostCards({ host, instances, more }, pager, reload) {
  const change = async (/** @type {object} */ request) => {
    const { found } = await writeOnce("discovery/set-host-maintenance", { name: host.name, ...request });
    return found ? "" : " was removed meanwhile.";
  };
  const last = more ? instances.at(-1) : null;
  return [
    card(
      { title: "State", actions: maintenanceButton({ ...host, change }, reload) },
      facts([
        ["Health", health(host)],
        ["Agent", agent(host)],
        host.address !== "" && ["Address", userText(host.address, { mono: true })],
        host.aliases.length > 0 && ["Aliases", chips(host.aliases)],
        Object.keys(host.metadata).length > 0 && ["Labels", labels(host)],
      ]),
    ),
    card(
      { title: "Instances", flush: true },
      instances.length > 0
        ? instanceTable(instances, reload, serviceLink)
        : h("p", { class: "card-body muted" }, "No instances.", rightsHint("instances")),
      pager.controls({ shown: instances.length, next: last && `${last.service}/${last.id}`, total: host.instances }),
    ),
  ];
}

/**
 * A text just before all names with this prefix. Unlike an id, a name may have any character.
 * @param {string} prefix
 */
function before(prefix) {
  return prefix.replace(/.$/u, (last) => String.fromCodePoint((last.codePointAt(0) || 1) - 1, 0x10ffff));
}

/** @param {Host[]} rows */
function hostTable(rows) {
  const identity = (/** @type {Host} */ { name, address }) => [
    h("a", { href: href("hosts", { name }) }, h("strong", null, userText(name))),
    address !== name && h("div", { class: "detail" }, userText(address, { mono: true })),
  ];
  return table({
    label: "Hosts",
    rows,
    key: ({ name }) => name,
    columns: [
      { title: "Host", class: "instance", cell: identity },
      { title: "Health", cell: (host) => health({ ...host, checks: [] }) },
      { title: "Agent", class: "wide-only", cell: agent },
      { title: "Labels", class: "wide-only", cell: labels },
      {
        title: "Instances",
        class: "num",
        cell: (host) => `${count(host.healthy)} of ${count(host.instances)} healthy`,
      },
    ],
  });
}

/** @param {Host} host */
function agent({ agent }) {
  if (agent === "alive") return badge("ok", "Alive");
  return agent === "failed" ? badge("bad", "Failed") : h("span", { class: "muted" }, "None");
}

/** @param {Host} host */
function labels({ metadata }) {
  return chips(Object.entries(metadata).map(([name, value]) => `${name}=${value}`));
}

/** @param {Instance} instance */
function serviceLink({ service }) {
  return h(
    "div",
    { class: "detail" },
    "Service ",
    h("a", { href: href("services", { name: service }) }, userText(service)),
  );
}

/** @param {boolean} isFiltered */
function noHosts(isFiltered) {
  if (isFiltered) return emptyState({ icon: "search", title: "No host matches" });
  return emptyState({
    icon: "screen",
    title: "No hosts",
    text: ["A host appears with its agent, or with an instance that names it.", rightsHint("hosts")],
    command: "quorate service register orders orders-7 --host web-7 --address 10.0.0.7 --port 8080",
  });
}

function noSuchHost() {
  const text = ["It was removed, or never existed.", rightsHint("hosts")];
  return card({}, emptyState({ icon: "screen", title: "No such host", text }));
}
