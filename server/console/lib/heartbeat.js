// Asks the member for its revision, its quorum and the login.
//
// Invariants:
// - No stream stays open. A browser has six connections to a host for all its tabs.
// - Each question has at most one request in flight, and a hidden tab asks nothing.

import { ApiError, call, endSession, explain, isKind } from "./api.js";
import { token } from "./session.js";
import { state, update } from "./state.js";

const STATUS_PAUSE_MS = 500;
const QUORUM_PAUSE_MS = 1000;
/** Longer than an election, so that a change of the leader raises no banner. */
const TIMEOUT_MS = 2500;

let hasQuorum = true;

export function startHeartbeat() {
  void repeat(askStatus, STATUS_PAUSE_MS);
  void repeat(askQuorum, QUORUM_PAUSE_MS);
}

/**
 * @param {() => Promise<void>} ask
 * @param {number} pauseMs
 */
async function repeat(ask, pauseMs) {
  for (;;) {
    await ask();
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    while (document.hidden)
      await new Promise((shown) => document.addEventListener("visibilitychange", shown, { once: true }));
  }
}

/** Admin.Status needs neither a quorum nor a login. */
async function askStatus() {
  try {
    const status = await call("admin/status", {}, { timeoutMs: TIMEOUT_MS, bearer: "" });
    update({ status, link: hasQuorum ? "live" : "no-quorum", clockOffsetMs: status.now_unix_ms - Date.now() });
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    if (error.kind !== "overloaded") update({ link: "lost", refusal: error.isTemporary ? "" : explain(error) });
  }
}

/** Auth.Status is a linearizable read, so its answer also proves a quorum. */
async function askQuorum() {
  const sent = token.get();
  try {
    const auth = await call("auth/status", {}, { timeoutMs: TIMEOUT_MS });
    hasQuorum = true;
    if (sent !== token.get()) return;
    if (auth.enabled && !auth.caller && !auth.caller_token_id) endSession();
    else update({ auth, needsLogin: false });
  } catch (error) {
    if (isKind(error, "no_quorum") || isKind(error, "deadline")) hasQuorum = false;
    else if (isKind(error, "unauthenticated")) hasQuorum = true;
  }
  if (state.link === "live" && !hasQuorum) update({ link: "no-quorum" });
}
