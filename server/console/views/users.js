// Users, roles and API tokens. The member lists only those that the caller may see.

import { call } from "../lib/api.js";
import { bytesOf } from "../lib/bytes.js";
import { h, render } from "../lib/dom.js";
import { dateTime } from "../lib/format.js";
import { Pager } from "../lib/pager.js";
import { href, navigate } from "../lib/router.js";
import { now, state } from "../lib/state.js";
import { userText } from "../lib/text.js";
import { badge, card, emptyState, loading, notice, pageHeader, searchBox, table } from "../lib/widgets.js";

/**
 * @typedef {{ name: string, roles: string[], has_password: boolean }} User
 * @typedef {{ access: string, subtree?: string, range?: object, cluster?: boolean, snapshot?: boolean,
 *   compact?: boolean, rules?: boolean }} Grant
 * @typedef {{ name: string, grants: Grant[] }} Role
 * @typedef {{ id: string, role: string, expires_ms: number, note: string }} Token
 * @typedef {{ users: User[], roles: Role[], tokens: Token[] }} Accounts
 */
/**
 * @template Row
 * @typedef {import('../lib/widgets.js').Column<Row>} Column
 */

const PAGE_SIZE = 25;

/** @type {Column<User>[]} */
const USER_COLUMNS = [
  { title: "Name", class: "account-name", cell: userName },
  {
    title: "Roles",
    cell: ({ roles }) => (roles.length > 0 ? h("div", { class: "chips" }, roles.map(roleLink)) : none()),
  },
  { title: "Logs in with", class: "num", cell: (user) => (user.has_password ? "Password" : "Certificate") },
];
/** @type {Column<Role>[]} */
const ROLE_COLUMNS = [
  { title: "Name", class: "account-name", cell: ({ name }) => h("strong", null, userText(name)) },
  { title: "Grants", cell: grants },
];
/** @type {Column<Token>[]} */
const TOKEN_COLUMNS = [
  { title: "Id", class: "account-name", cell: ({ id }) => h("span", { class: "mono" }, id) },
  { title: "Role", cell: ({ role }) => roleLink(role) },
  { title: "Note", cell: ({ note }) => userText(note) },
  { title: "Expires", class: "num", cell: expiry },
];

/** @type {import('../lib/router.js').Mount} */
export function mount(root, page) {
  const body = h("div", { class: "stack" }, loading());
  const onSearch = (/** @type {string} */ filter) => navigate(href("users", { filter }), { replace: true });
  const filter = () => page.params.get("filter") ?? "";
  const search = searchBox({ label: "Filter by name or role", value: filter(), signal: page.signal, onSearch });
  root.append(pageHeader("Users", "Who may do what", search), body);
  /** @type {Accounts | null} */
  let accounts = null;
  const draw = () => accounts && render(body, ...content(accounts, filter(), pagers));
  /** @type {Pager<number>[]} */
  const pagers = Array.from({ length: 3 }, () => new Pager(PAGE_SIZE, draw));
  page.onParams(() => {
    const input = search.querySelector("input");
    if (input && input.value !== filter()) input.value = filter();
    pagers.forEach((pager) => pager.reset());
    draw();
  });
  let loadedFor = "";
  page.live(
    async (signal) => {
      // Accounts have their own revision, which a write of a key leaves alone.
      const version = JSON.stringify(state.auth);
      if (version !== loadedFor) {
        const answers = await Promise.all(
          ["user", "role", "token"].map((kind) => call(`auth/${kind}-list`, {}, { signal })),
        );
        accounts = Object.assign({}, ...answers);
        loadedFor = version;
      }
      draw();
    },
    { everyMs: 10_000 },
  );
}

/**
 * @param {Accounts} accounts
 * @param {string} filter
 * @param {Pager<number>[]} pagers
 */
function content({ users, roles, tokens }, filter, pagers) {
  if (users.length + roles.length + tokens.length === 0) {
    const text = "Every client that reaches a member may do everything. Access control begins with the user root.";
    return [card({}, emptyState({ icon: "user", title: "No users", text, command: "quorate user add root" }))];
  }
  const matches = (/** @type {string[]} */ ...texts) =>
    texts.some((text) => text.toLowerCase().includes(filter.toLowerCase()));
  const { enabled, caller, caller_token_id } = state.auth ?? {};
  const isRoot =
    users.some((it) => it.name === caller && it.roles.includes("root")) ||
    tokens.some((it) => it.id === caller_token_id && it.role === "root");
  // The role `root` is listed only if it was added.
  const lacksRoot = users.some((it) => it.roles.includes("root")) && !roles.some((it) => it.name === "root");
  const allRoles = lacksRoot ? [{ name: "root", grants: [] }, ...roles] : roles;
  const sections = [
    section(
      "Users",
      USER_COLUMNS,
      users.filter((it) => matches(it.name, ...it.roles)),
      (it) => it.name,
      pagers[0],
    ),
    section(
      "Roles",
      ROLE_COLUMNS,
      allRoles.filter((it) => matches(it.name)),
      (it) => it.name,
      pagers[1],
    ),
    section(
      "API tokens",
      TOKEN_COLUMNS,
      tokens.filter((it) => matches(it.id, it.role, it.note)),
      (it) => it.id,
      pagers[2],
    ),
  ];
  return [
    enabled === false &&
      notice(
        "warn",
        "Access control is off, so these rights have no effect. ",
        h("code", null, "quorate auth enable"),
        " turns it on.",
      ),
    enabled && !isRoot && notice("info", "You see your own account and its roles. Only the role root sees all."),
    sections.some(Boolean)
      ? sections
      : card({}, emptyState({ icon: "search", title: "No user, role or token matches" })),
  ];
}

/**
 * @template Row
 * @param {string} title
 * @param {Column<Row>[]} columns
 * @param {Row[]} all
 * @param {(row: Row) => string} key
 * @param {Pager<number>} pager
 */
function section(title, columns, all, key, pager) {
  const start = pager.after ?? 0;
  const rows = all.slice(start, start + PAGE_SIZE);
  const next = start + PAGE_SIZE < all.length ? start + PAGE_SIZE : null;
  return (
    all.length > 0 &&
    card(
      { title, flush: true, key: title },
      table({ label: title, columns, rows, key }),
      pager.controls({ shown: rows.length, next, total: all.length }),
    )
  );
}

/** @param {User} user */
function userName({ name }) {
  return h(
    "div",
    { class: "row" },
    h("strong", null, userText(name)),
    name === state.auth?.caller && badge("info", "You"),
  );
}

/** @param {string} role */
function roleLink(role) {
  return h("a", { class: "chip", href: href("users", { filter: role }) }, userText(role));
}

/** @param {Role} role */
function grants(role) {
  if (role.name === "root") return "Everything";
  if (role.grants.length === 0) return none();
  return h(
    "ul",
    { class: "grants" },
    role.grants.map((grant) => {
      const keyless = /** @type {const} */ (["cluster", "snapshot", "compact", "rules"]).find((name) => grant[name]);
      const right = keyless ?? grant.access.replace("_", "-");
      return h(
        "li",
        null,
        h("span", null, badge(right === "read" ? "neutral" : "info", right)),
        " ",
        h("span", null, subject(grant)),
      );
    }),
  );
}

/** @param {Grant} grant */
function subject(grant) {
  const shown = (/** @type {string | Uint8Array} */ key) => userText(key, { mono: true });
  const words = (/** @type {string} */ text) => h("span", { class: "muted" }, text);
  if (grant.cluster) return "Change members and settings, and compact history";
  if (grant.snapshot) return "Save snapshots, which have all keys";
  if (grant.compact) return "Compact history";
  if (grant.rules) return "Change the team's rules of the subtrees that it may read and write";
  if (grant.subtree !== undefined) return [shown(grant.subtree), words(" and everything below it")];
  if (grant.range) {
    const [start, end] = [bytesOf(grant.range, "start"), bytesOf(grant.range, "end")];
    return [
      words("keys from "),
      start.length > 0 ? shown(start) : words("the first"),
      end.length > 0 ? [words(" to before "), shown(end)] : words(" on"),
    ];
  }
  const [key, prefix] = [bytesOf(grant, "key"), bytesOf(grant, "prefix")];
  if (key.length > 0) return [words("the key "), shown(key)];
  return prefix.length > 0 ? [words("keys that begin with "), shown(prefix)] : "All keys";
}

/** @param {Token} token */
function expiry({ expires_ms }) {
  if (expires_ms === 0) return "never";
  return expires_ms < now() ? badge("bad", "Expired") : dateTime(expires_ms);
}

function none() {
  return h("span", { class: "muted" }, "none");
}
