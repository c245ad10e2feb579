// Waits for a lock or a leadership, at any member, and watches it afterwards.
//
// Invariants:
// - All attempts have the same id, so that a waiter keeps its position when it moves to another member.
// - A caller that stops waiting leaves nothing behind, even if the grant was on its way.
// - A hold that is already lost is never returned.

import { bytesOf, choiceOf, countOf, millisecondsOf, randomId, stringOf, textOf } from "./arguments.js";
import type { CallPlan, Cluster } from "./cluster.js";
import { invalid, QuorateError } from "./errors.js";
import { Fault, timedOut } from "./fault.js";
import type { Header } from "./gen/quorate/v1/common_pb.js";
import { Election } from "./gen/quorate/v1/election_pb.js";
import { Lock, LockMode } from "./gen/quorate/v1/lock_pb.js";
import { Event_Kind, WatchCreate_Scope as Scope } from "./gen/quorate/v1/watch_pb.js";
import { Guard, type Hold, Leadership } from "./guard.js";
import type { Keeper } from "./keeper.js";
import { keepOrRevoke, KEY_DELETED, Tenure } from "./lease.js";
import { Instant, onAbort, Timer } from "./time.js";
import type { Bytes, CallOptions } from "./types.js";
import type { WatchHub } from "./watch-hub.js";

/** The options of {@link Client.campaign}, which locks have too. */
export interface CampaignOptions {
  /** After this time in the queue, the call rejects with {@link LockBusyError}. 0 only tries. By default, it waits. */
  waitMs?: number | undefined;
  /** The hold ends this long after its program has died, at least 500. The default is 10 000. */
  ttlMs?: number | undefined;
  /** Ends the wait, and leaves the queue. It has no effect after the grant. */
  signal?: AbortSignal | undefined;
}

/** The options of {@link Client.lock}. */
export interface LockOptions extends CampaignOptions {
  /** One holder (the default), any number of shared holders, or up to `permits` holders. */
  mode?: "exclusive" | "shared" | "permit" | undefined;
  /** The number of permits, which implies the mode `permit`. All contenders must give the same number. */
  permits?: number | undefined;
  /** The name of the holder for people, as `quorate lock` shows it. */
  owner?: string | undefined;
}

const TTL_DEFAULT_MS = 10_000;
/** The member's answer to a limited wait may arrive this much later than the limit. */
const ANSWER_SLACK_MS = 1000;
/** A hold that ends sooner is not watched, because the watch costs as much as the lock. It starts at the grant. */
const UNWATCHED_MS = 20;
const MODES = { exclusive: LockMode.EXCLUSIVE, shared: LockMode.SHARED, permit: LockMode.PERMIT };
const CLEAN_UP: CallPlan = { effect: "idempotent", cleansUp: true };

interface Grant {
  header?: Header | undefined;
  key: Uint8Array;
  token: bigint;
  leaseId: bigint;
}

/** The requests in which a lock differs from an election. */
interface Claim {
  readonly label: string;
  /** `fields` makes the fields that change between attempts. */
  ask(plan: CallPlan, options: CallOptions, fields: () => { ttlMs: bigint; waitMs: bigint }): Promise<Grant>;
  withdraw(options: CallOptions): Promise<unknown>;
}

/** @internal */
export class Claims {
  readonly #cluster: Cluster;
  readonly #keeper: Keeper;
  readonly #hub: WatchHub;

  constructor(cluster: Cluster, keeper: Keeper, hub: WatchHub) {
    this.#cluster = cluster;
    this.#keeper = keeper;
    this.#hub = hub;
  }

  async lock(lockName: Bytes, options: LockOptions): Promise<Guard> {
    const [cluster, name, id] = [this.#cluster, bytesOf("the name", lockName), randomId()];
    const mode = choiceOf("mode", options.mode ?? (options.permits === undefined ? "exclusive" : "permit"), MODES);
    if ((mode === LockMode.PERMIT) !== (options.permits !== undefined)) {
      throw invalid("the mode permit needs the option permits, and the other modes must not have it");
    }
    const permits = options.permits === undefined ? 0 : countOf("permits", options.permits, 1_000_000);
    const owner = stringOf("owner", options.owner ?? "");
    const request = { name, acquireId: id, mode, permits, owner, tryOnly: options.waitMs === 0 };
    const hold = await this.#acquire(options, {
      label: `lock ${textOf(name)}`,
      ask: (plan, call, fields) =>
        cluster.call(Lock.method.acquire, plan, call, () => ({
          ...request,
          ...fields(),
          ...(request.tryOnly && { waitMs: 0n }),
        })),
      withdraw: (call) => cluster.call(Lock.method.release, CLEAN_UP, call, () => ({ name, acquireId: id })),
    });
    return new Guard({ ...hold, name, id });
  }

  async campaign(electionName: Bytes, value: Bytes, options: CampaignOptions): Promise<Leadership> {
    const [cluster, name, id] = [this.#cluster, bytesOf("the name", electionName), randomId()];
    const request = { name, campaignId: id, value: bytesOf("the value", value) };
    const hold = await this.#acquire(options, {
      label: `the leadership of ${textOf(name)}`,
      ask: async (plan, call, fields) => {
        const grant = await cluster.call(Election.method.campaign, plan, call, () => ({ ...request, ...fields() }));
        return { ...grant, token: grant.term };
      },
      withdraw: (call) => cluster.call(Election.method.resign, CLEAN_UP, call, () => ({ name, campaignId: id })),
    });
    return new Leadership({ ...hold, name, id });
  }

  async #acquire(options: CampaignOptions, claim: Claim): Promise<Omit<Hold, "name" | "id">> {
    const [cluster, askedAt] = [this.#cluster, new Instant()];
    const ttlMs = millisecondsOf("ttlMs", options.ttlMs ?? TTL_DEFAULT_MS);
    const grant = await this.#wait(options, ttlMs, claim);
    const kept = await keepOrRevoke(cluster, this.#keeper, grant.leaseId, ttlMs, askedAt, options.signal);
    const tenure = new Tenure(cluster, kept, claim.label, "LOCK_LOST");
    if (options.signal?.aborted) tenure.abandon("the caller has stopped waiting");
    options.signal?.throwIfAborted();
    cluster.closing.throwIfAborted();
    tenure.check();
    this.#watch(tenure, grant);
    return { cluster, tenure, key: grant.key, token: grant.token };
  }

  async #wait({ waitMs: given = Infinity, signal }: CampaignOptions, ttlMs: number, claim: Claim): Promise<Grant> {
    const waitMs = given === Infinity ? given : millisecondsOf("waitMs", given, 0);
    const [cluster, began, stop, timer] = [this.#cluster, performance.now(), new AbortController(), new Timer()];
    const removers = [signal, cluster.closing].map((each) => onAbort(each, () => stop.abort(each?.reason)));
    const timeoutMs = Math.max(waitMs + ANSWER_SLACK_MS, cluster.timeoutOf());
    const late = (): void => stop.abort(timedOut(timeoutMs, new Fault(`no member has decided on ${claim.label}`)));
    if (waitMs > 0 && waitMs < Infinity) timer.set(timeoutMs, late);
    let attempts = 0;
    const fields = (): { ttlMs: bigint; waitMs: bigint } => {
      attempts++;
      // Members take 0 as no limit.
      const leftMs = waitMs === Infinity ? 0 : Math.max(1, Math.ceil(began + waitMs - performance.now()));
      return { ttlMs: BigInt(ttlMs), waitMs: BigInt(leftMs) };
    };
    try {
      return await claim.ask({ effect: "read", waits: waitMs > 0 }, { signal: stop.signal, timeoutMs }, fields);
    } catch (error) {
      const wasRefused = !stop.signal.aborted && error instanceof QuorateError && isRefusal(error);
      if (attempts > (wasRefused ? 1 : 0)) {
        void cluster.track(claim.withdraw({ timeoutMs: Math.max(ttlMs, cluster.timeoutOf()) }));
      }
      throw error;
    } finally {
      timer.clear();
      removers.forEach((remove) => remove());
    }
  }

  /** Reports the deletion of the holder's key. After a compaction or a restore, a snapshot shows whether it exists. */
  #watch(tenure: Tenure, { header, key, token }: Grant): void {
    const { revision = token, clusterId = 0n } = header ?? {};
    const startRevision = (revision > token ? revision : token) + 1n;
    const lostIf = (deleted: boolean): void => (deleted ? tenure.kept.lose(KEY_DELETED) : undefined);
    const timer = setTimeout(() => {
      const subscription = this.#hub.subscribe(
        { scope: Scope.KEY, key, startRevision, clusterId, snapshot: true },
        {
          persists: true,
          transaction: (_, events) => lostIf(events.some((event) => event.kind === Event_Kind.DELETE)),
          snapshot: (_, events) => lostIf(events[0]?.kv?.createRevision !== token),
          failed: (error) => tenure.kept.lose(`its key cannot be watched (${error.message})`),
        },
      );
      onAbort(tenure.signal, () => subscription.close());
    }, UNWATCHED_MS);
    onAbort(tenure.signal, () => clearTimeout(timer));
  }
}

/** Whether a member has answered, and has left no contender. */
function isRefusal({ reason, kind }: QuorateError): boolean {
  return reason === "LOCK_BUSY" || kind === "fix_request";
}
