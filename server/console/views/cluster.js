// The first page: the health of the cluster, its traffic and its members.

import { call } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { count, plural, size } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { href } from "../lib/router.js";
import { state, subscribe } from "../lib/state.js";
import { userText } from "../lib/text.js";
import { badge, card, loading, notice, pageHeader, table } from "../lib/widgets.js";
import { Graph } from "./cluster/graph.js";
import { Traffic } from "./cluster/traffic.js";

/**
 * @typedef {import('./cluster/traffic.js').Report & { version: string, applied_index: number, committed_index: number,
 *   store_bytes: number, log_bytes: number, disk_free_bytes: number, disk_reserve_bytes: number, quota_bytes: number,
 *   watches: number, alarms: string[] }} Report
 * @typedef {{ id: string, name: string, client_address: string, learner: boolean, observer?: boolean }} Member
 * @typedef {{ member: Member, report?: Report, error: string }} Entry
 * @typedef {{ leader_id: string | null, members: Entry[] }} Overview
 * @typedef {import('../lib/widgets.js').Tone} Tone
 */

/** The members report at slightly different times. Under load, a smaller lag means nothing. */
const LAG_WARNING_ENTRIES = 1000;
/** From here on, a number needs small digits, and may wrap between their groups. After a restore, the revision has 13 to 16 digits. */
const LONG_NUMBER = 10_000_000;

/** The samples outlive the view, so a short look at another view keeps the graphs. */
const traffic = new Traffic();

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const summary = h("div", { class: "stack" }, loading());
  const members = h("div");
  const graphs = trafficGraphs();
  root.append(summary, graphs.element, members);
  /** @type {Overview | null} */
  let overview = null;
  const draw = () => {
    render(summary, header(), overview ? [tiles(overview), ...alarms(overview)] : loading());
    render(members, overview && memberTable(overview));
  };
  subscribe(draw, page.signal);
  draw();
  graphs.draw();
  page.live(
    async (signal) => {
      overview = /** @type {Overview} */ (await call("admin/overview", {}, { signal }));
      overview.members.sort((a, b) => a.member.name.localeCompare(b.member.name, "en", { numeric: true }));
      const reports = overview.members.flatMap(({ member, report }) =>
        report ? [/** @type {const} */ ([member.id, report])] : [],
      );
      traffic.add(performance.now(), new Map(reports));
      draw();
      graphs.draw();
    },
    { everyMs: 900 },
  );
}

function header() {
  const known = state.status?.header;
  return pageHeader(
    "Cluster",
    known && [h("span", { class: "mono" }, known.cluster_id), ` · term ${count(known.raft_term)}`],
  );
}

function trafficGraphs() {
  const short = (/** @type {number} */ value) => (value < 100 ? String(Number(value.toPrecision(2))) : count(value));
  const format = (/** @type {number} */ ms) => (ms < 1000 ? `${short(ms)} ms` : `${short(ms / 1000)} s`);
  const rates = new Graph({ title: "Requests per second", idle: "No requests", format: short });
  const writes = new Graph({ title: "Write latency", idle: "No writes", format });
  const reads = new Graph({ title: "Read latency", idle: "No reads", format });
  const latencies = (/** @type {'reads' | 'writes'} */ kind) => [
    { name: "Median", values: traffic.percentiles(kind, 0.5) },
    { name: "99th percentile", values: traffic.percentiles(kind, 0.99) },
  ];
  const draw = () => {
    const times = traffic.samples.map((sample) => sample.atMs);
    rates.show(times, [
      { name: "Reads", values: traffic.rates("reads") },
      { name: "Writes", values: traffic.rates("writes") },
    ]);
    writes.show(times, latencies("writes"));
    reads.show(times, latencies("reads"));
  };
  return { element: h("div", { class: "graphs" }, rates.element, writes.element, reads.element), draw };
}

/** @param {Overview} overview */
function tiles(overview) {
  const [tone, verdict, reason] = health(overview);
  const { status } = state;
  const watches = overview.members.reduce((sum, { report }) => sum + (report?.watches ?? 0), 0);
  /** @type {(title: string, value?: number, view?: string) => HTMLElement} */
  const tile = (title, value = 0, view) =>
    h(
      view ? "a" : "div",
      { class: "card tile", href: view && href(view) },
      h("span", { class: "muted" }, title),
      value < LONG_NUMBER
        ? h("strong", null, count(value))
        : h("strong", { class: "long" }, count(value).replace(/\s/g, " ")),
    );
  return h(
    "div",
    { class: "tiles", key: "tiles" },
    h(
      "div",
      { class: `card verdict ${tone}` },
      h("span", { class: "verdict-icon" }, icon(tone === "ok" ? "check" : "alert")),
      h("div", null, h("strong", { role: "status" }, verdict), h("span", { class: "muted" }, reason)),
    ),
    tile("Keys", status?.keys, "keys"),
    tile("Leases", status?.leases, "leases"),
    tile("Watches", watches),
    tile("Revision", status?.header.revision),
  );
}

/**
 * @param {Overview} overview
 * @returns {[Tone, string, string]}
 */
function health({ leader_id, members }) {
  if (state.link === "lost") return ["neutral", "Unknown", "This member does not answer"];
  const voters = members.filter(({ member }) => !member.learner);
  const present = voters.filter(({ report }) => report).length;
  const spare = present - (Math.floor(voters.length / 2) + 1);
  const attendance = `${present} of ${plural(voters.length, "voter")} reachable`;
  if (state.link === "no-quorum" || (spare < 0 && !leader_id)) return ["bad", "No quorum", attendance];
  if (!leader_id) return ["warn", "No leader", attendance];
  if (members.some(({ report }) => !report)) return ["warn", "Degraded", attendance];
  if (members.some(({ report }) => report?.alarms.length)) return ["warn", "Needs attention", "See the alarms below"];
  return ["ok", "Healthy", spare > 0 ? `Survives the loss of ${plural(spare, "member")}` : "No member may fail"];
}

/**
 * An alarm that several members raise appears once.
 * @param {Overview} overview
 */
function alarms({ members }) {
  const texts = new Set(members.flatMap(({ report }) => report?.alarms ?? []));
  return [...texts].map((text) => {
    const names = members.filter(({ report }) => report?.alarms.includes(text)).map(({ member }) => member.name);
    return notice("warn", h("strong", null, userText(names.join(", ")), ": "), userText(text, { max: 1200 }));
  });
}

/** @param {Overview} overview */
function memberTable({ leader_id, members }) {
  const committed = Math.max(0, ...members.map(({ report }) => report?.committed_index ?? 0));
  /** @type {(cell: (report: Report) => import('../lib/dom.js').Content) => (entry: Entry) => import('../lib/dom.js').Content} */
  const reported =
    (cell) =>
    ({ report }) =>
      report ? cell(report) : "–";
  return card(
    { title: "Members", flush: true },
    table({
      label: "Members",
      rows: members,
      key: ({ member }) => member.id,
      columns: [
        { title: "Name", cell: ({ member }) => name(member) },
        { title: "Role", cell: (entry) => role(entry, leader_id) },
        { title: "Address", class: "wide-only", cell: ({ member }) => userText(member.client_address, { mono: true }) },
        { title: "Lag", class: "num", cell: reported((it) => lag(committed - it.applied_index)) },
        { title: "Store", class: "num wide-only", cell: reported(store) },
        { title: "Log", class: "num wide-only", cell: reported((it) => size(it.log_bytes)) },
        { title: "Free disk", class: "num", cell: reported(freeDisk) },
        { title: "Version", class: "num wide-only", cell: reported((it) => userText(it.version)) },
      ],
    }),
  );
}

/** @param {Member} member */
function name(member) {
  const isOwn = member.id === state.status?.header.member_id;
  return [
    h("strong", null, userText(member.name)),
    isOwn && h("span", { class: "muted wide-only" }, " · serves this page"),
    h("div", { class: "detail mono wide-only" }, member.id),
  ];
}

/**
 * @param {Entry} entry
 * @param {string | null} leaderId
 */
function role({ member, report, error }, leaderId) {
  if (!report) return [badge("bad", "Unreachable"), h("div", { class: "detail" }, userText(error, { max: 160 }))];
  if (member.id === leaderId) return badge("info", icon("crown"), "Leader");
  if (member.observer) return badge("neutral", "Observer");
  return badge("neutral", member.learner ? "Learner" : "Follower");
}

/** @param {number} entries */
function lag(entries) {
  const text = entries > 0 ? plural(entries, "entry", "entries") : "none";
  return entries >= LAG_WARNING_ENTRIES ? badge("warn", text) : text;
}

/** @param {Report} report */
function store({ store_bytes, quota_bytes }) {
  return [size(store_bytes), quota_bytes > 0 && h("div", { class: "detail" }, `of ${size(quota_bytes)}`)];
}

/** @param {Report} report */
function freeDisk({ disk_free_bytes: free, disk_reserve_bytes: reserve }) {
  if (free >= 2 * reserve) return size(free);
  return [
    badge(free < reserve ? "bad" : "warn", size(free)),
    h("div", { class: "detail" }, `reserve ${size(reserve)}`),
  ];
}
