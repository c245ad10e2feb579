// Renews all leases of a client on one stream, and decides when a lease counts as lost.
//
// Invariants:
// - A lease counts as lost before the cluster can have ended it, and a loss is final.
// - A lease has at most one unanswered keep-alive, so that an answer belongs to the recorded time of sending.
// - A lease with a lock delay is renewed only after the delay's lease, and counts from the first of the two requests.
//   So no fault lets the lease use up the delay.

import type { Cluster } from "./cluster.js";
import { timedOut } from "./fault.js";
import type { KeepAliveRequestSchema, KeepAliveResponse, KeepAliveResponseSchema } from "./gen/quorate/v1/lease_pb.js";
import { Lease } from "./gen/quorate/v1/lease_pb.js";
import { MemberStream, PATIENCE_MS } from "./member-stream.js";
import { deferred, Instant, Timer, Watchdog, within } from "./time.js";

/** The margin before the end of a lease is a tenth of its TTL up to this, and at least a hundredth. */
const MARGIN_MS = 1000;
/** Timers stop while the machine is suspended. So each lease reads the clock at least this often. */
const TICK_MAX_MS = 1000;

/** A lease, and that of its lock delay. */
export interface LeaseIds {
  readonly leaseId: bigint;
  readonly delayLeaseId?: bigint;
}

export class KeptLease {
  readonly id: bigint;
  readonly ids: LeaseIds;
  /** Why the lease is no longer renewed. The text continues "the lease is lost: …". */
  ended: string | undefined;
  /** Called once, when the lease is lost. */
  onLost: ((why: string) => void) | undefined;
  /** When the unconfirmed renewal began on the current stream. */
  sentAt: Instant | undefined;
  /** Resolves with the first confirmation, or with the loss. */
  readonly settled = deferred();
  readonly patience = new Watchdog();
  readonly #keeper: Keeper;
  readonly #timer = new Timer();
  #ttlMs: number;
  #confirmedAt: Instant | undefined;

  /** Without `confirmedAt`, the age of the lease is unknown, and it is renewed at once. */
  constructor(keeper: Keeper, ids: LeaseIds, ttlMs: number, confirmedAt: Instant | undefined) {
    this.#keeper = keeper;
    this.id = ids.leaseId;
    this.ids = ids;
    this.#ttlMs = ttlMs;
    this.#confirmedAt = confirmedAt;
  }

  get patienceMs(): number {
    return Math.min(this.#ttlMs / 4, PATIENCE_MS);
  }

  /** Reads the clock. Returns the time until the lease counts as lost. */
  check(): number {
    const marginMs = Math.max(Math.min(this.#ttlMs / 10, MARGIN_MS), this.#ttlMs / 100);
    const leftMs = this.#ttlMs - marginMs - (this.#confirmedAt?.elapsedMs() ?? 0);
    if (leftMs <= 0) this.lose(`no keep-alive was confirmed in time${this.#keeper.trouble}`);
    return leftMs;
  }

  tick(): void {
    const leftMs = this.check();
    if (this.ended !== undefined) return;
    const dueInMs = this.#ttlMs / 3 - (this.#confirmedAt?.elapsedMs() ?? Infinity);
    if (dueInMs <= 0) this.#keeper.renew(this);
    this.#timer.set(Math.min(dueInMs > 0 ? dueInMs : Infinity, leftMs, TICK_MAX_MS), () => this.tick());
  }

  confirm(sentAt: Instant, ttlMs: number): void {
    // An answer that comes after the deadline does not undo the loss.
    this.check();
    [this.#confirmedAt, this.#ttlMs] = [sentAt, ttlMs];
    this.tick();
    this.settled.resolve();
  }

  lose(why: string): void {
    if (this.ended !== undefined) return;
    this.stop(why);
    this.onLost?.(why);
  }

  /** Ends the renewals without reporting a loss. */
  stop(why: string): void {
    this.ended ??= why;
    this.#timer.clear();
    this.patience.clear();
    this.#keeper.forget(this);
    this.settled.resolve();
  }
}

export class Keeper {
  readonly #cluster: Cluster;
  /** By the id of the lease, and by that of its lock delay. */
  readonly #leases = new Map<bigint, KeptLease>();
  /** The leases whose renewal is due and not yet confirmed. */
  readonly #due = new Set<KeptLease>();
  #stream: MemberStream<typeof KeepAliveRequestSchema, typeof KeepAliveResponseSchema> | undefined;

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  /** The last failure of the stream, for the message of a loss. */
  get trouble(): string {
    return this.#stream?.lastFault ? ` (${this.#stream.lastFault.message})` : "";
  }

  /** Renews a lease that was created after `askedAt`. If that is long ago, this waits for the first renewal. */
  async keep(
    ids: LeaseIds,
    ttlMs: number,
    askedAt: Instant | undefined,
    signal: AbortSignal | undefined,
  ): Promise<KeptLease> {
    const isFresh = askedAt !== undefined && askedAt.elapsedMs() < ttlMs / 4;
    const lease = new KeptLease(this, ids, ttlMs, isFresh ? askedAt : undefined);
    this.#leases.set(lease.id, lease);
    if (ids.delayLeaseId) this.#leases.set(ids.delayLeaseId, lease);
    lease.tick();
    if (isFresh) return lease;
    const timeoutMs = this.#cluster.timeoutOf();
    const late = (): Error => timedOut(timeoutMs, this.#stream?.lastFault);
    try {
      await within(lease.settled.promise, [signal, this.#cluster.closing], timeoutMs, late);
      return lease;
    } catch (error) {
      lease.stop("its first renewal has failed");
      throw error;
    }
  }

  renew(lease: KeptLease): void {
    if (this.#due.has(lease)) return;
    this.#due.add(lease);
    this.#stream ??= new MemberStream(this.#cluster, Lease.method.keepAlive, {
      opened: () => this.#due.forEach((each) => this.#send(each)),
      received: (answer) => this.#received(answer),
      broke: () => this.#due.forEach((each) => this.#send(each)),
    });
    this.#send(lease);
  }

  forget(lease: KeptLease): void {
    this.#leases.delete(lease.id);
    if (lease.ids.delayLeaseId) this.#leases.delete(lease.ids.delayLeaseId);
    this.#due.delete(lease);
    if (this.#leases.size > 0) return;
    this.#stream?.close();
    this.#stream = undefined;
  }

  /** Without an open stream, only the patience starts: it also limits the time to open one. */
  #send(lease: KeptLease): void {
    lease.sentAt = this.#stream?.isOpen ? new Instant() : undefined;
    const { leaseId, delayLeaseId = 0n } = lease.ids;
    this.#ask(lease, delayLeaseId === 0n ? leaseId : delayLeaseId);
  }

  #ask(lease: KeptLease, leaseId: bigint): void {
    this.#stream?.send({ leaseId });
    const wait = (): void =>
      lease.patience.set(lease.patienceMs, () => {
        wait();
        this.#stream?.leaveMember();
      });
    wait();
  }

  #received({ leaseId, ttlMs }: KeepAliveResponse): void {
    this.#stream?.served();
    this.#cluster.reachability.sawQuorum();
    const lease = this.#leases.get(leaseId);
    const sentAt = lease?.sentAt;
    // A revoked delay does not end the session.
    if (ttlMs === 0n && leaseId === lease?.id) return lease.lose("it has expired or was revoked");
    if (!lease || !sentAt) return;
    // After a pause of this process, a lost lease must not be extended.
    if (leaseId !== lease.id) return lease.check() > 0 ? this.#ask(lease, lease.id) : undefined;
    lease.sentAt = undefined;
    lease.patience.clear();
    this.#due.delete(lease);
    lease.confirm(sentAt, Number(ttlMs));
  }
}
