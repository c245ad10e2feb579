// Calls the public API: `POST /v1/SERVICE/CALL`.
//
// Invariants:
// - Each request has a time-out.
// - Only a write with a write id is repeated. A write without a known outcome fails with `mayHaveHappened`.

import { API } from "./address.js";
import { hex } from "./bytes.js";
import { isOutdated, token } from "./session.js";
import { state, update } from "./state.js";

/** @typedef {{ signal?: AbortSignal, timeoutMs?: number, bearer?: string }} CallOptions */

const TIMEOUT_MS = 8000;
/** The browser waits this much longer than the member, so that the member's own refusal arrives. */
const GRACE_MS = 2000;
/** A write is repeated for this long. That covers an election, or a quick restart of the member. */
const REPEAT_MS = 6000;
const REPEAT_PAUSE_MS = 400;
const TEMPORARY = ["unreachable", "no_quorum", "deadline", "overloaded", "shutting_down", "member_failed"];

const clientId = Array.from(crypto.getRandomValues(new Uint8Array(8)), (byte) => hex(byte | 1)).join("");
/** @type {Set<number>} */
const unanswered = new Set();
let sequence = 0;

export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {string} kind A kind of ErrorDetail in lower case, `unreachable` without an answer, or `other`.
   * @param {boolean} wasRefused The member has said that nothing was written.
   */
  constructor(message, kind, wasRefused) {
    super(message);
    this.kind = kind;
    this.wasRefused = wasRefused;
    /** Only `write` and `writeOnce` set this. */
    this.mayHaveHappened = false;
    this.isTemporary = TEMPORARY.includes(kind);
  }
}

/**
 * @param {unknown} error
 * @param {string} kind
 */
export function isKind(error, kind) {
  return error instanceof ApiError && error.kind === kind;
}

/**
 * A sentence about an error. It may quote user data, so show it with `userText`.
 * @param {unknown} error
 */
export function explain(error) {
  const message = error instanceof Error ? error.message : String(error);
  const sentence = message.charAt(0).toUpperCase() + message.slice(1) + (/[.?]$/.test(message) ? "" : ".");
  if (!(error instanceof ApiError && error.mayHaveHappened)) return sentence;
  return `The change may have happened. Check the present state before you repeat it. ${sentence}`;
}

/**
 * Sends one request.
 * @param {string} path Such as `admin/overview`.
 * @param {object} [body]
 * @param {CallOptions} [options] `bearer` replaces the stored token. Its refusal does not end the session.
 * @returns {Promise<any>}
 */
export async function call(path, body = {}, options = {}) {
  // Without its token, the request could still act as the user of a client certificate.
  if (isOutdated()) throw new ApiError("the login of this page has ended", "unauthenticated", true);
  const bearer = options.bearer ?? token.get();
  const { status, text } = await exchange(path, body, { ...options, bearer });
  const answer = parse(text);
  if (status === 200 && answer) return answer;
  // Only the member answers with JSON. The login of a proxy says nothing about the session.
  const needsLogin = status === 401 && Boolean(answer?.error);
  if (needsLogin && options.bearer === undefined && bearer === token.get()) endSession();
  // A proxy answers with 502 to 504 when it has lost the member.
  const kind = answer?.kind ?? (needsLogin ? "unauthenticated" : status >= 502 ? "unreachable" : "other");
  const message = answer?.error ?? plainRefusal(status, text);
  const wasRefused = answer?.happened ? answer.happened === "no" : status >= 400 && status < 424;
  throw new ApiError(message, kind, wasRefused);
}

/**
 * Sends a request that has the field `read`. Without a quorum, the member answers from its own state.
 * @param {string} path
 * @param {object} [body]
 * @param {CallOptions} [options]
 */
export function read(path, body = {}, options = {}) {
  return call(path, { ...body, read: { serializable: state.link === "no-quorum" } }, options);
}

/**
 * Sends a request whose field `id` is a write id, and repeats it while the cause of a failure is temporary.
 * @param {string} path
 * @param {object} body
 */
export async function write(path, body) {
  const own = ++sequence;
  unanswered.add(own);
  const id = {
    client_id: clientId,
    sequence: own,
    lowest_unacknowledged: Math.min(...unanswered),
    seen_log_index: state.status?.applied_index ?? 0,
  };
  const end = performance.now() + REPEAT_MS;
  let mayHaveHappened = false;
  try {
    for (;;) {
      try {
        return await call(path, { ...body, id });
      } catch (error) {
        if (!(error instanceof ApiError)) throw error;
        mayHaveHappened ||= !error.wasRefused;
        // The state machine checks a precondition only for an id that it has not applied.
        error.mayHaveHappened = mayHaveHappened && error.kind !== "precondition";
        if (!error.isTemporary || performance.now() > end) throw error;
      }
      await new Promise((resolve) => setTimeout(resolve, REPEAT_PAUSE_MS));
    }
  } finally {
    unanswered.delete(own);
  }
}

/**
 * Sends a write that has no write id.
 * @param {string} path
 * @param {object} body
 */
export async function writeOnce(path, body) {
  try {
    return await call(path, body);
  } catch (error) {
    if (error instanceof ApiError) error.mayHaveHappened = !error.wasRefused;
    throw error;
  }
}

/** Forgets the token, and asks for a login. */
export function endSession() {
  token.set("");
  update({ needsLogin: true });
}

/**
 * @param {string} path
 * @param {object} body
 * @param {CallOptions} options
 */
async function exchange(path, body, { signal, timeoutMs = TIMEOUT_MS, bearer }) {
  signal?.throwIfAborted();
  const request = new AbortController();
  const abort = () => request.abort();
  const timer = setTimeout(abort, timeoutMs + GRACE_MS);
  signal?.addEventListener("abort", abort);
  /** @type {Record<string, string>} */
  const headers = { "content-type": "application/json", "grpc-timeout": `${timeoutMs}m` };
  // A proxy may need `Authorization` for its own login. With this header, also an empty one, the member ignores that.
  headers["token"] = bearer ?? "";
  try {
    const response = await fetch(API + path, {
      method: "POST",
      headers,
      body: JSON.stringify(body),
      signal: request.signal,
    });
    const text = await response.text();
    signal?.throwIfAborted();
    return { status: response.status, text };
  } catch {
    signal?.throwIfAborted();
    throw new ApiError("the member does not answer", "unreachable", false);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}

/**
 * Explains an answer that is no JSON: that of a proxy, or the member's refusal of the whole page.
 * @param {number} status
 * @param {string} text
 */
function plainRefusal(status, text) {
  if (status === 403 && text.includes("http-origins"))
    return (
      'a proxy must pass on the host with its port. In nginx, set "proxy_set_header Host $http_host;". ' +
      `Or start the member with --http-origins ${location.origin}`
    );
  if (status === 401) return "a proxy asks for its own login; load the page again";
  if (status === 404 || status === 405) return `a proxy must pass ${API} on to /v1/ of the member`;
  const words = text.trim().startsWith("<") ? "" : text.trim().slice(0, 300);
  if (status === 413 && !words) return "the request is too large for a proxy. In nginx, raise client_max_body_size";
  return words || `the answer has the HTTP status ${status}`;
}

/** @param {string} text */
function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}
