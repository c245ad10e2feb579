// Keys as paths, and their URLs.

import { field, toText } from "../lib/bytes.js";
import { href } from "../lib/router.js";

/**
 * @typedef {object} KeyValue Read its key and value with `bytesOf`.
 * @property {number} create_revision
 * @property {number} mod_revision
 * @property {number} version
 * @property {string | null} lease_id
 * @property {number} created_unix_ms
 * @property {number} modified_unix_ms
 */

/**
 * Returns `null` for a key that is not a path.
 * @param {Uint8Array} key
 */
export function pathOf(key) {
  const text = toText(key);
  return text?.startsWith("/") && !text.endsWith("/") && !text.includes("//") ? text : null;
}

/**
 * @param {string} directory
 * @param {string} name
 */
export function childOf(directory, name) {
  return directory === "/" ? `/${name}` : `${directory}/${name}`;
}

/** @param {string} path */
export function parentOf(path) {
  return path.slice(0, path.lastIndexOf("/")) || "/";
}

/**
 * The URL that opens a key, or none. It keeps the search beside the key.
 * @param {string | Uint8Array} key
 * @param {import('../lib/router.js').Params} [more]
 */
export function keyHref(key, more = {}) {
  const now = new URLSearchParams(location.search);
  return href("keys", { ...field("key", key), search: now.get("search"), list: now.get("list"), ...more });
}
