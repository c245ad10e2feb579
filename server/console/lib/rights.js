// Finds the keys that the user may read. A read needs the right to all keys that it asks for, so a user with narrow
// rights must begin at the roots of their own grants.

import { call } from "./api.js";
import { bytesOf, compareBytes, prefixEnd, successor, toBytes, toText } from "./bytes.js";
import { state } from "./state.js";

/** @typedef {{ start: Uint8Array, end: Uint8Array }} KeyRange An empty `end` means no end. */
/**
 * @typedef {object} Readable
 * @property {boolean} all The user may read every key.
 * @property {string[]} directories The highest directories that the user may list, such as `/` or `/services/web`.
 * @property {KeyRange[]} ranges All readable keys, in order and without overlap.
 */

/** @type {Readable} */
const EVERYTHING = { all: true, directories: ["/"], ranges: [{ start: new Uint8Array(), end: new Uint8Array() }] };

/** @type {{ version: string, readable: Readable } | null} */
let cached = null;

/**
 * Asks the member only after a change of the user or of the rights.
 * @param {AbortSignal} [signal]
 * @returns {Promise<Readable>}
 */
export async function readable(signal) {
  const { auth } = state;
  if (!auth?.enabled) return EVERYTHING;
  const version = [auth.revision, auth.caller, auth.caller_token_id].join();
  if (cached?.version === version) return cached.readable;
  const grants = await ownGrants(auth, signal);
  cached = { version, readable: grants ? fromGrants(grants) : EVERYTHING };
  return cached.readable;
}

/**
 * Whether one of the ranges has all keys of `inner`.
 * @param {KeyRange[]} ranges
 * @param {KeyRange} inner
 */
export function covers(ranges, inner) {
  return ranges.some(
    ({ start, end }) =>
      compareBytes(start, inner.start) <= 0 &&
      (end.length === 0 || (inner.end.length > 0 && compareBytes(inner.end, end) <= 0)),
  );
}

/**
 * The keys below a directory, without the key at its own path.
 * @param {string} path
 * @returns {KeyRange}
 */
export function below(path) {
  const start = toBytes(path === "/" ? path : `${path}/`);
  return { start, end: prefixEnd(start) };
}

/**
 * @param {Uint8Array} key
 * @returns {KeyRange}
 */
export function only(key) {
  return { start: key, end: successor(key) };
}

/**
 * Returns `null` for the role `root`, which needs no grants.
 * @param {import('./state.js').Auth} auth
 * @param {AbortSignal} [signal]
 * @returns {Promise<any[] | null>}
 */
async function ownGrants(auth, signal) {
  /** @type {(path: string, list: string) => Promise<any[]>} */
  const list = async (path, name) => (await call(path, {}, { signal }))[name];
  const names = auth.caller_token_id
    ? (await list("auth/token-list", "tokens")).filter((it) => it.id === auth.caller_token_id).map((it) => it.role)
    : (await list("auth/user-list", "users")).filter((it) => it.name === auth.caller).flatMap((it) => it.roles);
  if (names.includes("root")) return null;
  return (await list("auth/role-list", "roles"))
    .filter((role) => names.includes(role.name))
    .flatMap((role) => role.grants);
}

/**
 * @param {any[]} grants
 * @returns {Readable}
 */
function fromGrants(grants) {
  const granted = grants.filter((grant) => ["read", "read_write"].includes(grant.access)).flatMap(rangesOf);
  const ranges = merge(granted);
  if (ranges.some(({ start, end }) => end.length === 0 && compareBytes(start, Uint8Array.of(0)) <= 0))
    return EVERYTHING;
  const paths = granted.map(({ start }) => toText(start)?.replace(/(.)\/$/su, "$1") ?? "");
  const listable = [...new Set(["/", ...paths])].filter(
    (path) => /^(\/|(\/[^/]+)+)$/.test(path) && covers(ranges, below(path)),
  );
  const isTop = (/** @type {string} */ path) => !listable.some((it) => it !== path && covers([below(it)], below(path)));
  return { all: false, directories: listable.filter(isTop).sort(), ranges };
}

/**
 * @param {any} grant
 * @returns {KeyRange[]}
 */
function rangesOf(grant) {
  const has = (/** @type {string} */ name) => name in grant || `${name}_base64` in grant;
  if (has("key")) return [only(bytesOf(grant, "key"))];
  if (has("subtree")) return [only(toBytes(grant.subtree)), below(grant.subtree)];
  if (has("prefix")) return [{ start: bytesOf(grant, "prefix"), end: prefixEnd(bytesOf(grant, "prefix")) }];
  return has("range") ? [{ start: bytesOf(grant.range, "start"), end: bytesOf(grant.range, "end") }] : [];
}

/** @param {KeyRange[]} ranges */
function merge(ranges) {
  /** @type {KeyRange[]} */
  const merged = [];
  for (const range of [...ranges].sort((a, b) => compareBytes(a.start, b.start))) {
    const last = merged.at(-1);
    if (!last || (last.end.length > 0 && compareBytes(last.end, range.start) < 0)) merged.push({ ...range });
    else if (!covers([last], range)) last.end = range.end;
  }
  return merged;
}
