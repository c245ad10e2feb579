// The errors that callers see. Each error says what to do next, and whether a write was applied.

import { inspect, types } from "node:util";

/**
 * What the caller should do.
 *
 * - `retry`: nothing was written, and the cause is temporary. Repeat the call later.
 * - `retry_same_id`: the write may have been applied. Repeat it only with {@link QuorateError.writeId}. Without
 *   one, the call is idempotent, as `proclaim` is.
 * - `fix_request`: change the request, or read again the data that it was based on.
 * - `reacquire`: the lease, lock or leadership is lost. Stop the work that it protects.
 * - `give_up`: neither waiting nor another request helps.
 */
export type ErrorKind = "retry" | "retry_same_id" | "fix_request" | "reacquire" | "give_up";

/** Whether a write was applied. A failed read always has `no`. */
export type Happened = "no" | "yes" | "unknown";

/** The cause of an error, as `ErrorDetail.Kind` of the API names it. */
export type Reason =
  | "INVALID_ARGUMENT"
  | "FUTURE_REVISION"
  | "COMPACTED"
  | "LEASE_NOT_FOUND"
  | "LEASE_EXISTS"
  | "KEY_NOT_FOUND"
  | "PRECONDITION"
  | "NO_QUORUM"
  | "REQUEST_EXPIRED"
  | "OVERLOADED"
  | "DISK_SPACE"
  | "DEADLINE"
  | "SHUTTING_DOWN"
  | "MEMBER_FAILED"
  | "TOO_LARGE"
  | "MEMBERSHIP"
  | "INTERNAL"
  | "UNIMPLEMENTED"
  | "STATE_VERSION"
  | "LOCK_BUSY"
  | "LOCK_LOST"
  | "LOCK_CONFLICT"
  | "INSTANCE_NOT_FOUND"
  | "INSTANCE_EXISTS"
  | "UNAUTHENTICATED"
  | "PERMISSION_DENIED"
  | "ACCOUNT_NOT_FOUND"
  | "ACCOUNT_EXISTS"
  | "RULE";

/** The identity of one write. The cluster applies all calls with the same id at most once. */
export interface WriteId {
  /** The number of the write among those of its client, counted from 1. */
  readonly sequence: bigint;
}

/** @internal */
export type ErrorFields = Pick<QuorateError, "kind"> &
  Partial<Pick<QuorateError, "reason" | "happened" | "writeId" | "compactRevision" | "currentModRevision" | "cause">>;

/** Every failure of this library, except that an aborted call rejects with the reason of its signal. */
export class QuorateError extends Error {
  override name = "QuorateError";
  /** What the caller should do. */
  readonly kind: ErrorKind;
  /** The cause. It is missing if no member has answered. */
  readonly reason: Reason | undefined;
  /** Whether the write was applied. */
  readonly happened: Happened;
  /** If the outcome of a write is unknown: repeat the same call on the same client with this `writeId`. */
  readonly writeId: WriteId | undefined;
  /** With `COMPACTED`: the oldest revision that can be read. */
  readonly compactRevision: bigint | undefined;
  /** With `PRECONDITION`: the `modRevision` of the key now, or 0 if the key does not exist. */
  readonly currentModRevision: bigint | undefined;

  /** @internal */
  constructor(message: string, fields: ErrorFields) {
    super(message, fields.cause === undefined ? undefined : { cause: fields.cause });
    this.kind = fields.kind;
    this.reason = fields.reason;
    this.happened = fields.happened ?? "no";
    this.writeId = fields.writeId;
    this.compactRevision = fields.compactRevision;
    this.currentModRevision = fields.currentModRevision;
  }

  /** The fields for `JSON.stringify`, which refuses a `bigint`. */
  toJSON(): Record<string, string | undefined> {
    const { name, message, kind, reason, happened } = this;
    const [compactRevision, currentModRevision] = [
      this.compactRevision?.toString(),
      this.currentModRevision?.toString(),
    ];
    return { name, message, kind, reason, happened, compactRevision, currentModRevision };
  }
}

/** Another client held the lock, or led the election, until the wait was over. */
export class LockBusyError extends QuorateError {
  override name = "LockBusyError";
}

/** The lock or leadership is lost. Another holder may be running. */
export class LockLostError extends QuorateError {
  override name = "LockLostError";
}

/** @internal Chooses the class by the reason. */
export function newError(message: string, fields: ErrorFields): QuorateError {
  if (fields.reason === "LOCK_BUSY") return new LockBusyError(message, fields);
  if (fields.reason === "LOCK_LOST") return new LockLostError(message, fields);
  return new QuorateError(message, fields);
}

/** @internal */
export function invalid(message: string, cause?: unknown): QuorateError {
  return new QuorateError(message, { kind: "fix_request", reason: "INVALID_ARGUMENT", cause });
}

/** @internal */
export function closed(what = "the client"): QuorateError {
  return new QuorateError(`${what} is closed`, { kind: "give_up" });
}

/** @internal */
export function messageOf(error: unknown): string {
  const message: unknown = isError(error) ? error.message : error;
  // A program can throw anything, and `String` fails for some objects.
  return typeof message === "string" ? message : inspect(message, { breakLength: Infinity });
}

/** @internal The message of an error may quote secrets. Many subclasses keep the `name` "Error". */
export function typeOf(error: unknown): string {
  return isError(error) ? error.constructor.name || "Error" : `a value of the type ${typeof error}`;
}

/** @internal A substitute for an error of the program. It has the type and the stack frames, but no message or cause. */
export function withoutMessage(error: unknown): Error {
  const [stack, message] = [isError(error) ? String(error.stack) : "", messageOf(error)];
  // A line of the message can look like a frame. So a stack counts only after the message, and only if it has that.
  const start = stack.indexOf(message);
  const frames = start < 0 ? [] : (stack.slice(start + message.length).match(/\n {4}at .*/g) ?? []);
  return new Error(`${typeOf(error)} (its message is left out, because it may quote a sealed value)${frames.join("")}`);
}

/** @internal Errors that `task` creates have no stack frames. With frozen built-ins, they keep them. */
export function withoutStackFrames<T>(task: () => T): T {
  const limit = Error.stackTraceLimit;
  Reflect.set(Error, "stackTraceLimit", 0);
  try {
    return task();
  } finally {
    Reflect.set(Error, "stackTraceLimit", limit);
  }
}

/** @internal Whether the cluster could not serve a call for now. */
export function isOutage(error: unknown): boolean {
  if (!(error instanceof QuorateError)) return false;
  return (error.kind === "retry" || error.kind === "retry_same_id") && error.reason !== "LOCK_BUSY";
}

/** @internal Whether a member has refused a call, and would refuse it again. */
export function isRefusal(error: unknown): boolean {
  if (!(error instanceof QuorateError)) return false;
  return (error.kind === "fix_request" || error.kind === "give_up") && error.reason !== undefined;
}

/** @internal The errors of this library in an error: itself, its causes, and the parts of aggregated or suppressed ones. */
export function quorateErrorsIn(thrown: unknown): QuorateError[] {
  const all = new Set([thrown]);
  for (const each of all) {
    const { cause, errors, error, suppressed } = Object(each) as Record<string, unknown>;
    for (const inner of [cause, errors, error, suppressed].flat()) all.add(inner);
  }
  return [...all].filter((each) => each instanceof QuorateError);
}

/** @internal Under Jest, Node's own errors are no instances of the program's `Error`. */
export function isError(error: unknown): error is Error {
  return error instanceof Error || types.isNativeError(error);
}
