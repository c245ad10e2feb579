// A stream that continues at another member whenever it breaks, until its owner closes it.

import type { DescMessage, MessageInitShape, MessageShape } from "@bufbuild/protobuf";

import type { Cluster } from "./cluster.js";
import type { Connection, Method, OpenStream } from "./connection.js";
import { messageOf } from "./errors.js";
import { Fault, timedOut } from "./fault.js";
import { LightSignal } from "./signal.js";
import { backoffMs, ignore, pause, PROGRESS_BYTES, Watchdog, within } from "./time.js";
import { untraced } from "./tracing.js";
import type { CallOptions } from "./types.js";

/** A member that has not answered a request of a stream for this time is left. */
export const PATIENCE_MS = 2000;
/** The pause between attempts is short, because leases run out meanwhile. */
const BACKOFF_MAX_MS = 250;
/** The pause after a refusal that only an operator can end. */
const REFUSED_PAUSE_MS = 500;
/** A stale handle tries again after this time, even if a member asks for more. */
const PAUSE_MAX_MS = 5000;
/** A following stream pauses this long if its member is too old for it, or denies the right. */
const UNSUPPORTED_PAUSE_MS = 30_000;
/** A file of credentials may be replaced this long after the cluster has begun to refuse the old ones. */
const FILE_LAG_MAX_MS = 60_000;

export interface StreamOwner<O extends DescMessage> {
  /**
   * Gives the connection of another stream, while that is open. This stream then opens only there, and leaves the choice
   * of members to the other one. So its own failures cause no failover and no outage.
   */
  readonly follows?: () => Connection | undefined;
  /** Runs before each attempt, after the member has answered. The signal aborts when the attempt ends. */
  prepare?(connection: Connection, signal: LightSignal): Promise<void>;
  /** A new stream is open, and has no requests yet. */
  opened(connection: Connection): void;
  received(message: MessageShape<O>): void;
  /** An attempt has failed. With `final`, other attempts will fail in the same way, but they go on until `close`. */
  broke(fault: Fault, final: boolean): void;
}

export class MemberStream<I extends DescMessage, O extends DescMessage> {
  /** The last failure since a member has answered. */
  lastFault: Fault | undefined;
  readonly #cluster: Cluster;
  readonly #method: Method<I, O>;
  readonly #owner: StreamOwner<O>;
  readonly #closed = new LightSignal();
  readonly #patience = new Watchdog();
  #attempt: { connection: Connection; ended: LightSignal; bytesBefore: number; token?: string } | undefined;
  #open: OpenStream<I> | undefined;
  #failures = 0;
  #answered = false;
  #refusedAt: number | undefined;

  constructor(cluster: Cluster, method: Method<I, O>, owner: StreamOwner<O>) {
    this.#cluster = cluster;
    this.#method = method;
    this.#owner = owner;
    // The owner gets no call before it has stored this stream.
    const run = (): Promise<void> => (owner.follows ? this.#follow(owner.follows) : this.#run());
    queueMicrotask(() => void untraced(run).catch((error: unknown) => cluster.report(error)));
  }

  get isOpen(): boolean {
    return this.#open !== undefined;
  }

  /** The connection of the open stream. */
  get connection(): Connection | undefined {
    return this.#open && this.#attempt?.connection;
  }

  /** Waits for the first result of the owner, for the time of a call without progress. A failure calls `close`. */
  async started(first: Promise<void>, options: CallOptions, close = ignore): Promise<void> {
    const [late, timer] = [new LightSignal(), new Watchdog()];
    try {
      const timeoutMs = this.#cluster.timeoutOf(options);
      timer.setIdle(
        timeoutMs,
        () => this.#loadedBytes,
        () => late.abort(() => timedOut(timeoutMs, this.lastFault)),
      );
      await within(first, [options.signal, this.#cluster.closing, late]);
    } catch (error) {
      close();
      throw error;
    } finally {
      timer.clear();
    }
  }

  /** A part of a snapshot has arrived. That is progress, whatever its size. */
  advanced(): void {
    if (this.#attempt) this.#attempt.bytesBefore -= 2 * PROGRESS_BYTES;
  }

  /** A stream has the rights of the token that opened it. This opens it again if the token was replaced. */
  useNewestToken(): void {
    if (!this.isOpen || this.#attempt?.token === this.#cluster.login.token()) return;
    this.leaveMember(new Fault("the credentials were replaced", { blamesMember: false }));
  }

  /** Without an open stream, the message is dropped. The owner sends its requests again in `opened`. */
  send(message: MessageInitShape<I>, written?: () => void): void {
    this.#open?.send(message, written);
  }

  /** Leaves the member unless `served` is called within `ms`. Without `ms`, a large answer may take its time. */
  expectAnswer(ms?: number): void {
    if (!this.#attempt) return;
    const leave = (): void => this.leaveMember();
    if (ms === undefined) this.#patience.setIdle(PATIENCE_MS, () => this.#loadedBytes, leave);
    else this.#patience.set(ms, leave);
  }

  /** The member serves the requests of the owner. */
  served(): void {
    this.#patience.clear();
    [this.#failures, this.#answered, this.#refusedAt, this.lastFault] = [0, true, undefined, undefined];
    if (this.#attempt && !this.#owner.follows) this.#cluster.endpoints.succeeded(this.#attempt.connection);
  }

  /** Gives up the current attempt. Without a fault, the member was too slow. */
  leaveMember(fault?: Fault): void {
    const attempt = this.#attempt;
    attempt?.ended.abort(() => fault ?? Fault.late(attempt.connection.address));
  }

  close(): void {
    this.#closed.abort();
    this.#patience.clear();
    this.leaveMember(new Fault("the stream is closed"));
  }

  get #loadedBytes(): number {
    return this.#attempt ? this.#attempt.connection.bulkBytes - this.#attempt.bytesBefore : 0;
  }

  async #run(): Promise<void> {
    const { endpoints } = this.#cluster;
    const isClosed = (): boolean => this.#closed.aborted;
    while (!isClosed()) {
      const connection = endpoints.pick();
      const fault = await this.#serve(connection);
      if (isClosed()) return;
      this.lastFault = fault;
      // The owner expects a clean end after it has said goodbye. Otherwise the member is shutting down.
      if (!fault.endedCleanly) this.#cluster.failed(connection, fault);
      this.#owner.broke(fault, this.#isFinal(fault));
      if (fault.endedCleanly && !isClosed()) this.#cluster.failed(connection, fault);
      await pause(this.#pauseMs(fault), this.#closed);
    }
  }

  async #follow(connectionOf: () => Connection | undefined): Promise<void> {
    while (!this.#closed.aborted) {
      const connection = connectionOf();
      const fault = connection ? await this.#serve(connection) : new Fault("the followed stream is not open");
      this.#owner.broke(fault, false);
      const isUnsupported = fault.reason === "UNIMPLEMENTED" || fault.reason === "PERMISSION_DENIED";
      await pause(isUnsupported ? UNSUPPORTED_PAUSE_MS : this.#pauseMs(fault), this.#closed);
    }
  }

  #pauseMs(fault: Fault): number {
    const pauseMs = fault.temporary ? backoffMs(this.#failures++, BACKOFF_MAX_MS) : REFUSED_PAUSE_MS;
    // A standby keeps its place only while it repeats its request each second.
    const maxMs = fault.reason === "INSTANCE_EXISTS" ? REFUSED_PAUSE_MS : PAUSE_MAX_MS;
    return Math.min(fault.retryAfterMs || pauseMs, maxMs);
  }

  async #serve(connection: Connection): Promise<Fault> {
    const ended = new LightSignal();
    this.#attempt = { connection, ended, bytesBefore: connection.bulkBytes };
    try {
      const token = await within(connection.prepare(), [ended]);
      if (this.#owner.prepare) await within(this.#owner.prepare(connection, ended), [ended]);
      ended.throwIfAborted();
      this.#attempt.token = token;
      const received = (message: MessageShape<O>): void => this.#owner.received(message);
      this.#open = connection.stream(this.#method, token, ended, received, this.#owner.follows !== undefined);
      this.#owner.opened(connection);
      return await this.#open.ended;
    } catch (fault) {
      if (fault instanceof Fault) return fault;
      // An unexpected error must not end the stream for good. The owner reports it like a refusal.
      ended.abort();
      return Fault.refusal(`cannot open a stream: ${messageOf(fault)}`, "INTERNAL", "give_up");
    } finally {
      this.#patience.clear();
      this.#attempt = this.#open = undefined;
    }
  }

  #isFinal(fault: Fault): boolean {
    if (fault.unusable) return !this.#answered && this.#cluster.endpoints.areUnusable;
    if (fault.temporary) return false;
    if (fault.reason !== "UNAUTHENTICATED" || !this.#answered || !this.#cluster.login.hasFile) return true;
    return performance.now() - (this.#refusedAt ??= performance.now()) > FILE_LAG_MAX_MS;
  }
}
