// What a key has besides its value. The member puts that into words, so a new attribute needs no change here.

import { read } from "../lib/api.js";
import { field } from "../lib/bytes.js";
import { only } from "../lib/rights.js";
import { userText } from "../lib/text.js";

/**
 * @typedef {object} Inspected
 * @property {import('./paths.js').KeyValue} kv It has no value.
 * @property {string} [attributes] Opaque, and empty for a plain key. Missing if they are hidden or unknown.
 * @property {boolean} attributes_hidden
 * @property {boolean} restricted The key has an ACL other than the open one.
 * @property {boolean} protected_later The key got another such ACL after this revision.
 * @property {{ name: string, text: string }[]} details
 * @property {{ kind: string, description: string, never_copied: boolean }} [owner]
 */

/**
 * @param {Uint8Array} key
 * @param {{ revision?: number, signal?: AbortSignal }} [options]
 * @returns {Promise<Inspected | null>}
 */
export async function inspect(key, { revision = 0, signal } = {}) {
  const { start, end } = only(key);
  const request = { ...field("start", start), ...field("end", end), keys_only: true, revision };
  return (await read("kv/inspect", request, { signal })).keys[0] ?? null;
}

/**
 * The session, lock, job or registration that uses a key. A plain lease only limits its life, and gives an empty text.
 * @param {Inspected | null} inspected
 */
export function userOf(inspected) {
  return inspected?.owner && inspected.owner.kind !== "lease" ? inspected.owner.description : "";
}

/**
 * @param {Inspected | null} inspected
 * @returns {[string, import('../lib/dom.js').Content][]}
 */
export function attributeFacts(inspected) {
  return (inspected?.details ?? []).map(({ name, text }) => [
    name.charAt(0).toUpperCase() + name.slice(1),
    userText(text, { mono: true, max: 1200 }),
  ]);
}
