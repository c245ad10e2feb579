// Brings back an older version of a key, with its attributes.
//
// Invariants:
// - A key that has an ACL keeps it. A deleted key returns without its ACL only after a warning.
// - A key of a session, a lock or a registration is neither changed nor created. The record of a job is not changed.

import { isKind, read } from "../lib/api.js";
import { field, toBytes } from "../lib/bytes.js";
import { ask } from "../lib/dialog.js";
import { userText } from "../lib/text.js";
import { notice } from "../lib/widgets.js";
import { compareAndSet } from "./changes.js";
import { inspect, userOf } from "./inspect.js";
import { parentOf, pathOf } from "./paths.js";

/** @typedef {import('./inspect.js').Inspected} Inspected */
/**
 * @typedef {object} Plan
 * @property {string} [refusal] Why nothing may be written.
 * @property {string[]} notes What the user must know first.
 * @property {string} [attributes] They replace those of the key.
 */

const LOSES_LEASE =
  "This version had a lease. The restored key has none, so it stays until you delete it, and blocks clients that wait for its end.";
const UNKNOWN =
  "The history does not have the ACL and the flags of this version. The key returns without them, so each ZooKeeper client can read it.";
const HIDDEN = "The ACL of this version has a password, so only the role root can restore it.";
/** Once its session has ended, only the name shows that a node stood in the queue of a lock. */
const SEQUENTIAL = /\d{10}$/;

/**
 * @param {Uint8Array} key
 * @param {number} replacedAt The revision that ended the version. An ACL can change until then.
 * @returns {Promise<Plan>}
 */
export async function planRestore(key, replacedAt) {
  const revision = replacedAt - 1;
  const [old, now] = await Promise.all([inspect(key, { revision }), inspect(key)]);
  if (!old) throw new Error("the history does not have this version");
  if (now) return planChange(old, now);
  const refusal = whyNotCreate(key, old);
  if (refusal) return { refusal, notes: [] };
  const parent = await lostParent(key, revision);
  const notes = [
    old.kv.lease_id ? LOSES_LEASE : "",
    old.attributes === undefined ? UNKNOWN : "",
    old.protected_later ? "The key got another ACL after this version, and returns without that one." : "",
    old.details.length > 0 ? `The key returns with ${described(old)}.` : "",
    parent && `${parent} had an ACL, and is deleted too. Restore it first, or each ZooKeeper client can list it.`,
  ];
  return { notes: notes.filter(Boolean), attributes: old.attributes || undefined };
}

/** @param {Plan} plan */
export function planView({ refusal, notes }) {
  return (refusal ? [refusal] : notes).map((text) => notice("warn", userText(text, { max: 1200 })));
}

/**
 * Gives a deleted key a new value, and the attributes that it had last. Returns false if the user does not agree, or
 * if the key exists again.
 * @param {Uint8Array} key
 * @param {Uint8Array} value
 * @param {{ note?: string }} why
 */
export async function createAgain(key, value, why) {
  const { versions } = await read("kv/history", { ...field("key", key), keys_only: true, limit: 2 });
  if (versions[0] && !versions[0].deleted) return false;
  /** @type {Plan} */
  const plan = versions[1] ? await planRestore(key, versions[0].kv.mod_revision) : { notes: [UNKNOWN] };
  if (plan.refusal) throw new Error(plan.refusal);
  const question = { title: "Create the key again?", body: planView(plan), confirm: "Create" };
  if (plan.notes.length > 0 && !(await ask(question))) return false;
  return compareAndSet(key, value, null, { ...why, attributes: plan.attributes });
}

/**
 * @param {Inspected} old
 * @param {Inspected} now
 * @returns {Plan}
 */
function planChange(old, now) {
  if (userOf(now)) return { refusal: `The key belongs to ${userOf(now)}, so it cannot be restored now.`, notes: [] };
  const notes = old.kv.lease_id && !now.kv.lease_id ? [LOSES_LEASE] : [];
  // Counters follow the "+". They never go back.
  if (old.attributes?.split("+")[0] === now.attributes?.split("+")[0]) return { notes };
  if (old.attributes_hidden && !now.restricted) return { refusal: HIDDEN, notes: [] };
  if (now.restricted || old.attributes === undefined)
    return { notes: [...notes, `Only the value returns. The key stays with ${described(now)}.`] };
  return {
    notes: [...notes, `The key gets ${described(old)}. Now it has ${described(now)}.`],
    attributes: old.attributes,
  };
}

/**
 * @param {Uint8Array} key
 * @param {Inspected} old
 */
function whyNotCreate(key, old) {
  if (old.attributes_hidden) return HIDDEN;
  const isQueued = old.kv.lease_id && SEQUENTIAL.test(pathOf(key) ?? "");
  // A key of Consul's API may return without its holder, unless it ends with the session. A job repeats less with its record.
  const outlives = ["consul_lock", "job_record"].includes(old.owner?.kind ?? "") && !old.owner?.never_copied;
  const user = outlives ? "" : userOf(old) || (isQueued ? "a session" : "");
  return user && `This version belonged to ${user}, and cannot return without it.`;
}

/**
 * The highest deleted parent that had an ACL at this revision. A child would bring it back as an open node.
 * @param {Uint8Array} key
 * @param {number} revision
 */
async function lostParent(key, revision) {
  let lost = "";
  try {
    for (let path = parentOf(pathOf(key) ?? "/"); path !== "/"; path = parentOf(path)) {
      if (await inspect(toBytes(path))) break;
      if ((await inspect(toBytes(path), { revision }))?.restricted) lost = path;
    }
  } catch (error) {
    if (!isKind(error, "permission_denied")) throw error;
  }
  return lost;
}

/** @param {Inspected} inspected */
function described({ details }) {
  return details.map(({ name, text }) => `${name} ${text}`).join(", ") || "no ACL and no flags";
}
