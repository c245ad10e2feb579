// The client's view of the cluster: it runs calls with their retries, and closes everything that the client has open.
//
// Invariants:
// - After an attempt with an unknown outcome, a write is repeated only with the same write id. Its outcome stays
//   unknown until a member gives a final answer.
// - A call ends by its deadline, whatever the members do. Only a read goes on while a large answer arrives.
// - `close` has one order: deregister, drain, end waits, signal the holders, wait for their works, release, disconnect.

import { debuglog } from "node:util";

import type { DescMessage, MessageInitShape, MessageShape } from "@bufbuild/protobuf";

import { millisecondsOf } from "./arguments.js";
import type { Connection, Method } from "./connection.js";
import { Copies } from "./copies.js";
import { encode } from "./encoding.js";
import { Endpoints } from "./endpoints.js";
import { closed, type Happened, isError, isOutage, isRefusal, messageOf, QuorateError, type Reason } from "./errors.js";
import { withoutMessage } from "./errors.js";
import { Fault, timedOut } from "./fault.js";
import { Cluster as ClusterService } from "./gen/quorate/v1/cluster_pb.js";
import type { Header } from "./gen/quorate/v1/common_pb.js";
import { LeaderSearch } from "./leader-search.js";
import { Login } from "./login.js";
import { Reachability } from "./reachability.js";
import type { ConnectOptions, SealingState, Settings } from "./settings.js";
import { LightSignal, type Signal } from "./signal.js";
import { backoffMs, ignore, pause, within } from "./time.js";
import { Tls } from "./tls.js";
import type { CallOptions, WriteOptions } from "./types.js";
import { type IssuedId, type WireId, WriteIds } from "./write-ids.js";

/**
 * One attempt may take this part of the call's time. With one address, that holds only for the first attempt: the address
 * may be a balancer with other members behind it, or one slow member.
 */
const ATTEMPT_PART = 0.4;
/** The pause between attempts is short, because a cluster elects a new leader within half a second. */
const BACKOFF_MAX_MS = 250;
/** An attempt with less time would be cut off, and leave the outcome unknown. */
const ATTEMPT_MIN_MS = 50;
/** An attempt to get a lock that has lasted this long was in the queue. Its failure starts a new back-off. */
const QUEUED_MS = 1000;
/** On a thin link, the repetition of a larger write would only compete with its first attempt. */
const LARGE_BYTES = 256 << 10;
/** A closing client signals its holders after this time, even if a deregistration is still unanswered. */
const DEREGISTER_MS = 2000;
/** During an outage, each step of `close` tries the cluster for this long. */
const LAST_TRY_MS = 1000;
/**
 * These refusals also tell the outcome of earlier attempts with the same id. A member gives others, such as
 * `PERMISSION_DENIED`, before the cluster has looked up the id.
 */
const DECISIONS = new Set<Reason | undefined>([
  "PRECONDITION",
  "LOCK_LOST",
  "KEY_NOT_FOUND",
  "LEASE_NOT_FOUND",
  "INVALID_ARGUMENT",
  "TOO_LARGE",
]);

const debug = debuglog("quorate");

export interface CallPlan {
  /**
   * - `read` changes nothing, or its caller cleans up after a failure.
   * - `write` gets a write id.
   * - `idempotent` changes something, and needs no id.
   */
  readonly effect: "read" | "write" | "idempotent";
  /** The member may answer after any time. A gRPC deadline would lose the position in the queue. */
  readonly waits?: boolean;
  /** The call is allowed while the client closes. */
  readonly cleansUp?: boolean;
  readonly triesOnce?: boolean;
}

export const READ: CallPlan = { effect: "read" };
export const WRITE: CallPlan = { effect: "write" };

/** The options of one call. The library's own calls may have a light signal. */
export interface RunOptions extends Omit<WriteOptions, "signal"> {
  signal?: Signal | undefined;
  serializable?: boolean | undefined;
}

/** One call over all its attempts. */
interface Run {
  readonly effect: CallPlan["effect"];
  readonly signal: Signal | undefined;
  readonly deadline: number;
  id: IssuedId | undefined;
  /** An attempt was sent whose outcome is unknown. */
  ambiguous: boolean;
}

/** Reports the first refusal of a handle that keeps trying. After `clear`, it reports the next one. */
export interface Refusals {
  report(error: QuorateError): void;
  clear(): void;
}

/** A registration, as a closing client sees it. */
export interface Leaver {
  leave(): Promise<void>;
  /** How long callers may still use the instance. It shrinks after `leave` has ended. */
  drainLeftMs(): number;
}

export class Cluster {
  readonly endpoints: Endpoints;
  readonly login: Login;
  readonly reachability = new Reachability(this);
  readonly copies: Copies | undefined;
  readonly sealing: SealingState;
  /** The name under which configurations report to the cluster. */
  readonly reader: string;
  readonly program: string;
  /** The ends of the works that run under a lock. */
  readonly works = new Set<Promise<void>>();
  /** `close` has begun. No registration starts afterwards. */
  isLeaving = false;
  /** Aborts when `close` has drained the instances. No lock or job starts afterwards. */
  readonly stopping = new LightSignal();
  /** Aborts when the holders must stop. Their works can still make calls. */
  readonly draining = new LightSignal();
  /** Aborts when all calls and handles must end. */
  readonly closing = new LightSignal();
  readonly #timeoutMs: number;
  readonly #shutdownWaitMs: number;
  readonly #logger: { warn(message: string): unknown; info?(message: string): unknown };
  readonly #onError: (error: Error) => void;
  readonly #leaderSearch: LeaderSearch;
  readonly #writeIds = new WriteIds();
  readonly #closed = new LightSignal();
  readonly #registrations = new Set<Leaver>();
  readonly #resources = new Set<() => unknown>();
  readonly #cleanUps = new Set<Promise<unknown>>();

  constructor(settings: Settings, { onError, logger }: ConnectOptions) {
    this.sealing = { identityFile: settings.identityFile, openedPaths: settings.openedPaths, hasOpened: false };
    this.reader = settings.reader;
    this.program = settings.program;
    this.#timeoutMs = settings.timeoutMs;
    this.#shutdownWaitMs = settings.shutdownWaitMs;
    // `console.info` would write into the program's own output.
    this.#logger = logger ?? { warn: (message) => console.warn(message), info: (message) => debug("%s", message) };
    this.#onError = onError ?? ((error) => (logger ? logger.warn(error.message) : process.emitWarning(error)));
    this.copies = settings.cacheDir === undefined ? undefined : new Copies(this, settings.cacheDir, settings);
    this.login = new Login(settings.login);
    const tls = settings.tls && new Tls(settings.tls);
    const context = { tls, login: this.login, writeIds: this.#writeIds, copies: this.copies };
    this.endpoints = new Endpoints(settings.endpoints, context);
    this.#leaderSearch = new LeaderSearch(this.endpoints);
  }

  timeoutOf({ timeoutMs }: RunOptions = {}): number {
    return timeoutMs === undefined ? this.#timeoutMs : millisecondsOf("timeoutMs", timeoutMs);
  }

  /** Runs a call. `request` makes the request of each attempt. */
  call<I extends DescMessage, O extends DescMessage>(
    method: Method<I, O>,
    plan: CallPlan,
    options: RunOptions,
    request: (id: WireId | undefined) => MessageInitShape<I>,
  ): Promise<MessageShape<O>> {
    return this.#retry(plan, options, async (connection, token, withinMs, run) => {
      if (plan.effect === "write") run.id ??= this.#writeIds.next();
      const id = run.id && this.#writeIds.wire(run.id);
      const bytes = encode(method.input, request(id));
      const isLarge = plan.effect !== "read" && bytes.length > LARGE_BYTES;
      const endMonitoring = isLarge ? await this.#prepareLargeWrite(connection, token, withinMs, run) : ignore;
      const limitMs = isLarge ? run.deadline - performance.now() : withinMs;
      const wasAmbiguous = run.ambiguous;
      run.ambiguous = plan.effect !== "read";
      try {
        const answer = await connection.unary(method, bytes, token, limitMs, run.signal, plan.effect === "read");
        if (!options.serializable) {
          this.reachability.sawQuorum();
          this.#leaderSearch.countCall();
        }
        const { header, logIndex = 0n } = answer as { header?: Header; logIndex?: bigint };
        this.#writeIds.sawLogIndex(header?.clusterId ?? 0n, logIndex);
        return answer;
      } catch (fault) {
        if (fault instanceof Fault && fault.happened === "no")
          run.ambiguous = wasAmbiguous && !(id && DECISIONS.has(fault.reason));
        throw fault;
      } finally {
        endMonitoring();
      }
    });
  }

  /** Waits until one member has accepted the connection and the login. */
  reach(options: CallOptions): Promise<void> {
    return this.#retry(READ, options, () => Promise.resolve());
  }

  /** `close` is called when the client closes. Returns a function that prevents this. */
  own(close: () => unknown): () => void {
    this.#resources.add(close);
    return () => this.#resources.delete(close);
  }

  /** Like `own`, for the first step of closing. */
  ownFirst(registration: Leaver): () => void {
    this.#registrations.add(registration);
    return () => this.#registrations.delete(registration);
  }

  /** Notes the failure of one attempt of a call or stream. */
  failed(connection: Connection, fault: Fault): void {
    this.endpoints.failed(connection, fault);
    if (fault.blamesMember) this.reachability.failed(fault.message);
  }

  /** Makes `close` wait for work that must not be left half done. */
  track<T>(work: Promise<T>): Promise<T> {
    const settled: Promise<unknown> = work.then(ignore, ignore).then(() => this.#cleanUps.delete(settled));
    this.#cleanUps.add(settled);
    return work;
  }

  /** The form in which an error of the program may be logged or stored. Any of its code may quote an opened value. */
  concealed(error: unknown): unknown {
    return this.sealing.hasOpened ? withoutMessage(error) : error;
  }

  /** Passes on an error that no call can report. */
  report(error: unknown): void {
    // Outside of the library's own stack, a handler that throws cannot damage the client.
    queueMicrotask(() => this.#onError(isError(error) ? error : new Error(messageOf(error))));
  }

  warn(message: string): void {
    queueMicrotask(() => this.#logger.warn(message));
  }

  info(message: string): void {
    queueMicrotask(() => this.#logger.info?.(message));
  }

  /** An outage is no refusal: the client logs it once for all handles. */
  refusals(effect: string): Refusals {
    let isReported = false;
    return {
      report: (error) => {
        if (isReported || !isRefusal(error)) return;
        const { kind, reason, message } = error;
        isReported = true;
        this.report(new QuorateError(`${effect}, and the client keeps trying: ${message}`, { kind, reason }));
      },
      clear: () => (isReported = false),
    };
  }

  /** Ends all resources. Their releases get the time of one call together. */
  async close(): Promise<void> {
    this.isLeaving = true;
    const drainMs = (): number => Math.max(0, ...[...this.#registrations].map((each) => each.drainLeftMs()));
    const leaving = [...this.#registrations].map((each) => each.leave());
    if (leaving.length > 0) await this.#whileReachable(Promise.allSettled(leaving), DEREGISTER_MS);
    // A program that drains still serves its callers, and may need locks for that.
    if (drainMs() > 0) await pause(drainMs());
    this.stopping.abort(closed);
    this.draining.abort(closed);
    if (this.works.size > 0) await within(Promise.all(this.works), [], this.#shutdownWaitMs).catch(ignore);
    this.closing.abort(closed);
    for (const close of [...this.#resources]) void this.track(Promise.resolve(close()));
    const cleanedUp = async (): Promise<void> => {
      while (this.#cleanUps.size > 0) await Promise.all(this.#cleanUps);
    };
    await this.#whileReachable(cleanedUp());
    this.reachability.close();
    this.#closed.abort(closed);
    await this.endpoints.close();
    await cleanedUp();
  }

  async #whileReachable(step: Promise<unknown>, maxMs = Infinity): Promise<void> {
    const outage = new AbortController();
    const remove = this.reachability.listeners.add((state) => state === "interrupted" && outage.abort());
    const limitMs = this.reachability.state === "interrupted" ? LAST_TRY_MS : maxMs;
    await within(step, [outage.signal], Math.min(limitMs, this.#timeoutMs)).catch(ignore);
    remove();
  }

  /** A large write gets all the time of its call, so its member must first show a quorum. Returns the monitor's end. */
  async #prepareLargeWrite(connection: Connection, token: string, withinMs: number, run: Run): Promise<() => void> {
    // A monitor that starts later would wait behind the write, and take that for silence.
    const endMonitoring = connection.monitor();
    try {
      await connection.unary(ClusterService.method.memberList, Buffer.alloc(0), token, withinMs, run.signal);
    } catch (fault) {
      if (fault instanceof Fault && !fault.temporary) return endMonitoring;
      endMonitoring();
      throw fault;
    }
    return endMonitoring;
  }

  async #retry<T>(
    plan: CallPlan,
    options: RunOptions,
    send: (connection: Connection, token: string, withinMs: number, run: Run) => Promise<T>,
  ): Promise<T> {
    const totalMs = plan.waits ? (options.timeoutMs ?? Infinity) : this.timeoutOf(options);
    const id = options.writeId && plan.effect === "write" ? this.#writeIds.accept(options.writeId) : undefined;
    const { signal } = options;
    const run: Run = { effect: plan.effect, signal, deadline: performance.now() + totalMs, id, ambiguous: !!id };
    const stop = plan.cleansUp ? this.#closed : this.closing;
    let last: Fault | undefined;
    try {
      for (let failures = 0; ; failures++) {
        signal?.throwIfAborted();
        stop.throwIfAborted();
        const [connection, began] = [this.endpoints.pick(), performance.now()];
        try {
          const getsRest = this.endpoints.isSingle && (failures > 0 || plan.triesOnce === true);
          const partMs = getsRest || plan.waits ? totalMs : totalMs * ATTEMPT_PART;
          const until = Math.min(run.deadline, began + partMs);
          const needsLogIndex = plan.effect === "write" && !run.id && this.#writeIds.isStale;
          const late = (): Fault => Fault.late(connection.address);
          const token =
            (needsLogIndex ? undefined : connection.preparedToken()) ??
            (await within(connection.prepare(needsLogIndex), [signal, stop], until - began, late));
          const answer = await send(connection, token, plan.waits ? Infinity : until - performance.now(), run);
          this.endpoints.succeeded(connection);
          return answer;
        } catch (fault) {
          if (!(fault instanceof Fault)) throw fault;
          this.failed(connection, fault);
          if (plan.triesOnce || !fault.temporary || (fault.unusable && this.endpoints.areUnusable)) throw fault;
          // An attempt that the deadline has cut off says less than the failure before it.
          if (!last || fault.reason !== undefined || performance.now() < run.deadline - ATTEMPT_MIN_MS) last = fault;
          if (plan.waits && performance.now() - began > QUEUED_MS) failures = 0;
          const pauseMs = fault.retryAfterMs || backoffMs(failures, BACKOFF_MAX_MS);
          const leftMs = run.deadline - performance.now() - Math.min(ATTEMPT_MIN_MS, totalMs / 10);
          stop.throwIfAborted();
          if (pauseMs >= leftMs) throw timedOut(totalMs, last, ...this.#outcome(run, last));
          await pause(pauseMs, signal, stop);
        }
      }
    } catch (error) {
      // The program may limit a call with its own signal, which then ends it before an outage does.
      const wasLate = last !== undefined || (isError(error) && error.name === "TimeoutError");
      const wasCutOff = signal?.aborted === true && !plan.waits && wasLate;
      if (wasCutOff || isOutage(error)) this.reachability.callFailedAt = performance.now();
      throw this.#errorOf(run, error);
    } finally {
      if (run.id) this.#writeIds.acknowledge(run.id);
    }
  }

  #outcome(run: Run, fault?: Fault): [Happened, IssuedId?] {
    if (run.effect !== "read" && fault?.happened === "yes") return ["yes"];
    if (!run.ambiguous) return ["no"];
    if (run.id) this.#writeIds.handOut(run.id);
    return run.id ? ["unknown", run.id] : ["unknown"];
  }

  #errorOf(run: Run, error: unknown): unknown {
    if (error instanceof Fault) return error.toError(...this.#outcome(run, error));
    const wasAborted = run.signal?.aborted && error === run.signal.reason;
    const wasClosed = error === this.closing.reason || error === this.#closed.reason;
    if (!run.ambiguous || !(wasAborted || wasClosed)) return error;
    // The plain reason of an abort would suggest that nothing was written.
    const [happened, writeId] = this.#outcome(run);
    const message = `the write may have been applied, but its call has ended: ${messageOf(error)}`;
    return new QuorateError(message, {
      kind: wasClosed ? "give_up" : "retry_same_id",
      happened,
      writeId,
      cause: error,
    });
  }
}
