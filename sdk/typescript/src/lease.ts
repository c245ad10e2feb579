// A lease that the client renews. Locks and leaderships are built on it.

import { millisecondsOf } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import { WRITE } from "./cluster.js";
import { LockLostError, newError, QuorateError } from "./errors.js";
import { Lease as LeaseService } from "./gen/quorate/v1/lease_pb.js";
import type { Keeper, KeptLease, LeaseIds } from "./keeper.js";
import { checkOptions, WRITE_CALL } from "./options.js";
import { LightSignal } from "./signal.js";
import { deferred, ignore, Instant } from "./time.js";
import { NO_SPAN, type Span } from "./tracing.js";
import type { WriteOptions } from "./types.js";

/** @internal The life of a lease in the hands of a caller: its loss, its signal and its end. */
export class Tenure {
  readonly kept: KeptLease;
  /** Aborts at the loss or the release. */
  readonly signal = new LightSignal();
  /** The unreleased guards of a lock, and the works that run under it. */
  guards = 0;
  works = 0;
  /** The span of a lock's hold. It ends with the loss, or after the answer to the release. */
  span: Span = NO_SPAN;
  readonly #cluster: Cluster;
  readonly #label: string;
  readonly #reason: "LOCK_LOST" | "LEASE_NOT_FOUND";
  readonly #disown: () => void;
  #release: Promise<void> | undefined;

  constructor(cluster: Cluster, kept: KeptLease, label: string, reason: "LOCK_LOST" | "LEASE_NOT_FOUND") {
    this.kept = kept;
    this.#cluster = cluster;
    this.#label = label;
    this.#reason = reason;
    // A release would let the next holder run beside a work that has not stopped. Such a lock ends with its TTL.
    this.#disown = cluster.own(() => (this.works > 0 ? kept.lose(CLIENT_CLOSED) : this.abandon(CLIENT_CLOSED)));
    // A loss does not revoke the lease, because the holder needs the rest of the TTL to stop its work.
    kept.onLost = (why) => {
      this.#disown();
      this.span.end(true);
      this.signal.abort(() => this.lost(why));
    };
    if (kept.ended !== undefined) kept.onLost(kept.ended);
    if (cluster.closing.aborted) this.abandon(CLIENT_CLOSED);
  }

  check(): void {
    this.kept.check();
    this.signal.throwIfAborted();
  }

  /** Reports a loss, and then revokes the lease in the background. After an earlier loss, a lock delay goes on. */
  abandon(why: string): void {
    this.kept.check();
    const ids = this.kept.ended === undefined ? this.kept.ids : { leaseId: this.kept.id };
    this.kept.lose(why);
    void this.#cluster.track(this.span.run(() => revoke(this.#cluster, ids)));
  }

  /** Revokes the lease once. Rejects if it was lost before. */
  release(): Promise<void> {
    if (!this.#release) {
      // A listener of the signal may call `release` or close the client. Both must already see this release.
      const { promise, resolve, reject } = deferred();
      this.#release = this.#cluster.track(promise);
      this.#revoke().then(resolve, reject);
    }
    return this.#release;
  }

  leaveScope(): Promise<void> {
    return this.#release?.catch(ignore) ?? this.onlyLoss(this.release());
  }

  /** The end of a scope reports a loss. An unanswered release is no failure of the work, which must not be repeated. */
  async onlyLoss(release: Promise<void>, isQuiet = false): Promise<void> {
    try {
      await release;
    } catch (error) {
      if (error instanceof QuorateError && error.kind === "reacquire") throw error;
      if (isQuiet) return;
      this.#cluster.report(new Error(`${this.#label} was not released, and ends with its TTL`, { cause: error }));
    }
  }

  async #revoke(): Promise<void> {
    this.kept.check();
    // The work has ended, so the next holder need not wait for the rest of the TTL.
    if (this.kept.ended !== undefined) this.abandon(this.kept.ended);
    this.signal.throwIfAborted();
    this.#disown();
    this.kept.stop("it was released");
    this.signal.abort(() => this.released());
    try {
      const deleted = await this.span.run(() => revoke(this.#cluster, this.kept.ids));
      if (deleted === undefined) throw this.lost("it has expired or was revoked");
      if (deleted === 0n && this.#reason === "LOCK_LOST") throw this.lost(KEY_DELETED);
    } catch (error) {
      this.span.end(error instanceof LockLostError);
      throw error;
    }
    this.span.end(false);
  }

  released(): QuorateError {
    return newError(`${this.#label} was released`, { kind: "reacquire", reason: this.#reason });
  }

  lost(why: string): QuorateError {
    return newError(`${this.#label} is lost: ${why}`, { kind: "reacquire", reason: this.#reason });
  }
}

/** @internal */
export const CLIENT_CLOSED = "the client was closed";
/** @internal */
export const KEY_DELETED = "its key was deleted, by the end of its lease or by a forced release";

/** A lease that the client keeps alive. When it ends, the cluster deletes its keys. Made by {@link Client.lease}. */
export class Lease implements AsyncDisposable {
  /** The id, as in {@link KeyValue.leaseId}. */
  readonly id: bigint;
  /** Aborts when the lease is lost or revoked. Its reason is a {@link QuorateError} of the kind `reacquire`. */
  readonly signal: AbortSignal;
  readonly #tenure: Tenure;

  /** @internal */
  constructor(tenure: Tenure) {
    this.id = tenure.kept.id;
    this.signal = tenure.signal.abortSignal;
    this.#tenure = tenure;
  }

  /** Throws if the lease is lost. It reads the clock, so it is right even directly after a blocked event loop. */
  check(): void {
    this.#tenure.check();
  }

  /** Ends the lease and deletes its keys. Rejects with the kind `reacquire` if the lease was lost before. */
  revoke(): Promise<void> {
    return this.#tenure.release();
  }

  /** Revokes the lease at the end of an `await using` scope, and throws if it was lost. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#tenure.leaveScope();
  }
}

/** @internal */
export async function grant(cluster: Cluster, keeper: Keeper, ttl: number, options: WriteOptions): Promise<Lease> {
  checkOptions("lease", options, WRITE_CALL);
  const [ttlMs, askedAt] = [BigInt(millisecondsOf("ttlMs", ttl)), new Instant()];
  const granted = await cluster.call(LeaseService.method.grant, WRITE, options, (id) => ({ id, ttlMs }));
  // A repeated grant may be much older than this call.
  const since = options.writeId ? undefined : askedAt;
  const kept = await keepOrRevoke(cluster, keeper, granted, Number(granted.ttlMs), since, options.signal);
  const tenure = new Tenure(cluster, kept, `lease ${granted.leaseId.toString(16)}`, "LEASE_NOT_FOUND");
  tenure.check();
  return new Lease(tenure);
}

/** @internal Starts the renewals of a new lease. If the caller will never get the lease, this revokes it. */
export async function keepOrRevoke(cluster: Cluster, keeper: Keeper, ...lease: Parameters<Keeper["keep"]>) {
  try {
    cluster.closing.throwIfAborted();
    return await keeper.keep(...lease);
  } catch (error) {
    void cluster.track(revoke(cluster, lease[0]));
    throw error;
  }
}

/** Returns the number of deleted keys, or nothing if the lease did not exist. Only a clean release ends a delay. */
async function revoke(cluster: Cluster, { leaseId, delayLeaseId }: LeaseIds): Promise<bigint | undefined> {
  try {
    const plan = { effect: "write", cleansUp: true } as const;
    const { deleted } = await cluster.call(LeaseService.method.revoke, plan, {}, (id) => ({ id, leaseId }));
    if (delayLeaseId && deleted > 0n) await revoke(cluster, { leaseId: delayLeaseId });
    return deleted;
  } catch (error) {
    if (error instanceof QuorateError && error.reason === "LEASE_NOT_FOUND") return undefined;
    throw error;
  }
}
