// Keeps a part of a view fresh.
//
// Invariants:
// - One load runs at a time. `reload` aborts the running one, so a late answer never overwrites a newer one.
// - The pause after a load is at least as long as the load, so a slow member gets fewer requests.

import { ApiError } from "./api.js";
import { state, subscribe } from "./state.js";

/** @typedef {{ reload: () => Promise<void> }} Live */
/**
 * @typedef {object} LiveOptions
 * @property {number} [everyMs] Also load after this time, for data that changes without a new revision.
 * @property {AbortSignal} [signal] Ends the updates before the view ends.
 */

const QUIET_FAILURES = 2;

/**
 * Runs `load` now, and again when the revision, the rights or the connection have changed.
 * @param {(signal: AbortSignal) => Promise<unknown>} load Must pass the signal to each request.
 * @param {{ everyMs?: number, signal: AbortSignal, report: (error: unknown) => void }} options `report` gets `null`
 *   after a success.
 * @returns {Live}
 */
export function live(load, { everyMs = Infinity, signal, report }) {
  /** @type {AbortController | null} */
  let running = null;
  let loadedFor = "";
  let startedAt = 0;
  let restsUntil = 0;
  let failures = 0;

  async function reload() {
    running?.abort();
    if (signal.aborted) return;
    const own = (running = new AbortController());
    loadedFor = version();
    startedAt = performance.now();
    try {
      await load(own.signal);
      if (own.signal.aborted) return;
      failures = 0;
      report(null);
    } catch (error) {
      if (own.signal.aborted) return;
      const mayPass = error instanceof ApiError && (error.isTemporary || error.kind === "unauthenticated");
      if (mayPass) loadedFor = "";
      // The banner or the login usually explains such a failure a moment later.
      failures = state.link === "live" ? failures + 1 : 0;
      if (!mayPass || failures > QUIET_FAILURES) report(error);
      if (!(error instanceof ApiError)) reportError(error);
    } finally {
      if (running === own) {
        running = null;
        restsUntil = performance.now() + Math.min(performance.now() - startedAt, 2000);
      }
    }
  }

  subscribe(() => {
    if (running || state.link === "lost" || state.needsLogin || performance.now() < restsUntil) return;
    if (loadedFor !== version() || performance.now() - startedAt >= everyMs) void reload();
  }, signal);
  signal.addEventListener("abort", () => {
    running?.abort();
    report(null);
  });
  void reload();
  return { reload };
}

function version() {
  const { status, auth, link } = state;
  return [status?.header.cluster_id, status?.header.revision, status?.compact_revision, auth?.revision, link].join();
}
