// A stream that continues at another member whenever it breaks, until its owner closes it.

import type { DescMessage, MessageInitShape, MessageShape } from "@bufbuild/protobuf";

import type { Cluster } from "./cluster.js";
import type { Connection, Method, OpenStream } from "./connection.js";
import { Fault, timedOut } from "./fault.js";
import { backoffMs, pause, Watchdog, within } from "./time.js";
import type { CallOptions } from "./types.js";

/** A member that has not answered a request of a stream for this time is left. */
export const PATIENCE_MS = 2000;
/** The pause between attempts is short, because leases run out meanwhile. */
const BACKOFF_MAX_MS = 250;
/** The pause after a refusal that only an operator can end. */
const REFUSED_PAUSE_MS = 500;
/** A file of credentials may be replaced this long after the cluster has begun to refuse the old ones. */
const FILE_LAG_MAX_MS = 60_000;

export interface StreamOwner<O extends DescMessage> {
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
  readonly #closed = new AbortController();
  readonly #patience = new Watchdog();
  #attempt: { connection: Connection; ended: AbortController } | undefined;
  #open: OpenStream<I> | undefined;
  #failures = 0;
  #answered = false;
  #refusedAt: number | undefined;

  constructor(cluster: Cluster, method: Method<I, O>, owner: StreamOwner<O>) {
    this.#cluster = cluster;
    this.#method = method;
    this.#owner = owner;
    // The owner gets no call before it has stored this stream.
    queueMicrotask(() => void this.#run().catch((error: unknown) => cluster.report(error)));
  }

  get isOpen(): boolean {
    return this.#open !== undefined;
  }

  /** Waits for the first result of the owner, within the time of a call. After a failure, it calls `close`. */
  async started(first: Promise<void>, options: CallOptions, close: () => void): Promise<void> {
    try {
      const timeoutMs = this.#cluster.timeoutOf(options);
      await within(first, [options.signal, this.#cluster.closing], timeoutMs, () =>
        timedOut(timeoutMs, this.lastFault),
      );
    } catch (error) {
      close();
      throw error;
    }
  }

  /** Without an open stream, the message is dropped. The owner sends its requests again in `opened`. */
  send(message: MessageInitShape<I>): void {
    this.#open?.send(message);
  }

  /** Leaves the member unless `served` is called within `ms`. */
  expectAnswer(ms = PATIENCE_MS): void {
    if (this.#attempt) this.#patience.set(ms, () => this.leaveMember());
  }

  /** The member serves the requests of the owner. */
  served(): void {
    this.#patience.clear();
    [this.#failures, this.#answered, this.#refusedAt, this.lastFault] = [0, true, undefined, undefined];
    if (this.#attempt) this.#cluster.endpoints.succeeded(this.#attempt.connection);
  }

  /** Gives up the current attempt. Without a fault, the member was too slow. */
  leaveMember(fault?: Fault): void {
    this.#attempt?.ended.abort(fault ?? Fault.late(this.#attempt.connection.address));
  }

  close(): void {
    this.#closed.abort();
    this.#patience.clear();
    this.leaveMember(new Fault("the stream is closed"));
  }

  async #run(): Promise<void> {
    const { endpoints } = this.#cluster;
    const isClosed = (): boolean => this.#closed.signal.aborted;
    while (!isClosed()) {
      const connection = endpoints.pick();
      const fault = await this.#serve(connection);
      if (isClosed()) return;
      this.lastFault = fault;
      // The owner expects a clean end after it has said goodbye. Otherwise the member is shutting down.
      if (!fault.endedCleanly) endpoints.failed(connection, fault);
      this.#owner.broke(fault, this.#isFinal(fault));
      if (fault.endedCleanly && !isClosed()) endpoints.failed(connection, fault);
      const pauseMs = fault.temporary ? backoffMs(this.#failures++, BACKOFF_MAX_MS) : REFUSED_PAUSE_MS;
      await pause(fault.retryAfterMs || pauseMs, this.#closed.signal);
    }
  }

  async #serve(connection: Connection): Promise<Fault> {
    const ended = new AbortController();
    this.#attempt = { connection, ended };
    try {
      const token = await within(connection.prepare(), [ended.signal]);
      ended.signal.throwIfAborted();
      this.#open = connection.stream(this.#method, token, ended.signal, (message) => this.#owner.received(message));
      this.#owner.opened(connection);
      return await this.#open.ended;
    } catch (fault) {
      if (fault instanceof Fault) return fault;
      throw fault;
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
