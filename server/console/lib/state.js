// What the page knows about its member and its user. The heartbeat keeps it fresh.

/**
 * The fields of Admin.Status that the console uses.
 * @typedef {object} Status
 * @property {{ cluster_id: string, member_id: string, revision: number, raft_term: number }} header
 * @property {{ id: string, name: string, client_address: string }} [member]
 * @property {string | null} leader_id
 * @property {number} applied_index
 * @property {number} compact_revision
 * @property {number} keys
 * @property {number} leases
 * @property {number} watches
 * @property {number} voters
 * @property {number} recent_leader_changes
 * @property {number} now_unix_ms
 * @property {string} version
 * @property {string[]} alarms
 */
/**
 * The answer of Auth.Status.
 * @typedef {{ enabled: boolean, revision: number, caller: string, caller_token_id: string | null }} Auth
 */

export const state = {
  /** @type {'connecting' | 'live' | 'no-quorum' | 'lost'} */
  link: "connecting",
  /** @type {Status | null} */
  status: null,
  /** @type {Auth | null} */
  auth: null,
  needsLogin: false,
  /** Why the link is `lost`, if the member or a proxy has answered with a refusal. */
  refusal: "",
  /** The member's clock minus the browser's. */
  clockOffsetMs: 0,
};

/** It reports the error of a listener without throwing it, so a faulty view cannot stop the heartbeat. */
const events = new EventTarget();

/** @param {Partial<typeof state>} changes */
export function update(changes) {
  Object.assign(state, changes);
  events.dispatchEvent(new Event("change"));
}

/**
 * Calls `listener` after each heartbeat and each other change, until `signal` aborts.
 * @param {() => void} listener
 * @param {AbortSignal} [signal]
 */
export function subscribe(listener, signal) {
  events.addEventListener("change", listener, { signal });
}

/** The member's wall clock. Ages need it, because the browser's clock may be wrong. */
export function now() {
  return Date.now() + state.clockOffsetMs;
}
