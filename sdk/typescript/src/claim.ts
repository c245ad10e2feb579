// Waits for a lock or a leadership, at any member, and watches it afterwards.
//
// Invariants:
// - All attempts have the same id, so that a waiter keeps its position when it moves to another member.
// - A caller that stops waiting leaves nothing behind, even if the grant was on its way.
// - A hold that is already lost is never returned.

import { hostname } from "node:os";

import { bytesOf, choiceOf, countOf, millisecondsOf, randomId, stringOf, textOf } from "./arguments.js";
import type { CallPlan, Cluster, RunOptions } from "./cluster.js";
import { invalid, newError, QuorateError } from "./errors.js";
import { Fault, timedOut } from "./fault.js";
import type { Header } from "./gen/quorate/v1/common_pb.js";
import { Election } from "./gen/quorate/v1/election_pb.js";
import { Lock, LockMode } from "./gen/quorate/v1/lock_pb.js";
import { Event_Kind, WatchCreate_Scope as Scope } from "./gen/quorate/v1/watch_pb.js";
import type { Hold } from "./guard.js";
import type { Keeper } from "./keeper.js";
import { keepOrRevoke, KEY_DELETED, Tenure } from "./lease.js";
import { CAMPAIGN, checkOptions } from "./options.js";
import { currentScopes } from "./scope.js";
import { Share } from "./share.js";
import { LightSignal } from "./signal.js";
import { deferred, Instant, onAbort, Timer, within } from "./time.js";
import { startSpan } from "./tracing.js";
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
  /** The name of the holder for `reentrant`, and for people, as `quorate lock` shows it. By default, they see `HOST:PID`. */
  owner?: string | undefined;
  /** Joins the hold of an enclosing `withLock`, or this client's reentrant hold with the same `owner`. */
  reentrant?: boolean | undefined;
  /** After a loss, the lock stays taken for this time. A release has no delay. */
  lockDelayMs?: number | undefined;
}

/** @internal */
export const TTL_DEFAULT_MS = 10_000;
/** An owner has at most 256 bytes, with the id of the process. */
const HOST_BYTES_MAX = 240;
/** The member's answer to a limited wait may arrive this much later than the limit. */
const ANSWER_SLACK_MS = 1000;
/** A hold that ends sooner is not watched, because the watch costs as much as the lock. It starts at the grant. */
const UNWATCHED_MS = 20;
const MODES = { exclusive: LockMode.EXCLUSIVE, shared: LockMode.SHARED, permit: LockMode.PERMIT };
const LOCK_OPTIONS = { ...CAMPAIGN, mode: 0, permits: 0, owner: 0, reentrant: 0, lockDelayMs: 0 };
const CLEAN_UP: CallPlan = { effect: "idempotent", cleansUp: true };

interface Grant {
  header?: Header | undefined;
  key: Uint8Array;
  token: bigint;
  leaseId: bigint;
  delayLeaseId?: bigint;
}

/** The requests in which a lock differs from an election. */
interface Claim {
  readonly label: string;
  /** `fields` makes the fields that change between attempts. */
  ask(plan: CallPlan, options: RunOptions, fields: () => { ttlMs: bigint; waitMs: bigint }): Promise<Grant>;
  withdraw(options: CallOptions): Promise<unknown>;
}

/** The wait or hold that the reentrant calls of one owner share. */
interface Contender {
  /** Aborts when the wait has ended, with or without a grant. */
  readonly decided: AbortSignal;
  hold?: Hold;
}

/** @internal */
export class Claims {
  readonly #cluster: Cluster;
  readonly #keeper: Keeper;
  readonly #hub: WatchHub;
  readonly #defaultOwner = defaultOwner();
  /** The reentrant holds and waits that have an owner, by name and owner. */
  readonly #owned = new Map<string, Contender>();

  constructor(cluster: Cluster, keeper: Keeper, hub: WatchHub) {
    this.#cluster = cluster;
    this.#keeper = keeper;
    this.#hub = hub;
  }

  lock(name: Bytes, options: LockOptions): Promise<Share> {
    return this.#cluster.track(this.#lock(name, options));
  }

  campaign(name: Bytes, value: Bytes, options: CampaignOptions): Promise<Share> {
    return this.#cluster.track(this.#campaign(name, value, options));
  }

  async #lock(lockName: Bytes, options: LockOptions): Promise<Share> {
    checkOptions("lock", options, LOCK_OPTIONS);
    options.signal?.throwIfAborted();
    const [cluster, name, id] = [this.#cluster, bytesOf("the name", lockName), randomId()];
    const mode = choiceOf("mode", options.mode ?? (options.permits === undefined ? "exclusive" : "permit"), MODES);
    if ((mode === LockMode.PERMIT) !== (options.permits !== undefined)) {
      throw invalid("the mode permit needs the option permits, and the other modes must not have it");
    }
    const permits = options.permits === undefined ? 0 : countOf("permits", options.permits, 1_000_000);
    const owner = stringOf("owner", options.owner ?? "");
    const lockDelayMs = BigInt(millisecondsOf("lockDelayMs", options.lockDelayMs ?? 0, 0));
    const enclosing = this.#enclosing(name, mode, options);
    if (enclosing) return join(enclosing, mode);
    const request = {
      name,
      acquireId: id,
      mode,
      permits,
      owner: owner || this.#defaultOwner,
      lockDelayMs,
      tryOnly: options.waitMs === 0,
    };
    const claim: Claim = {
      label: `lock ${textOf(name)}`,
      ask: (plan, call, fields) =>
        cluster.call(Lock.method.acquire, plan, call, () => {
          const { ttlMs, waitMs } = fields();
          return { ttlMs, waitMs: request.tryOnly ? 0n : waitMs, ...request };
        }),
      withdraw: (call) => cluster.call(Lock.method.release, CLEAN_UP, call, () => ({ name, acquireId: id })),
    };
    const acquire = async (waitMs = options.waitMs): Promise<Share> => {
      const { ttlMs, signal } = options;
      const hold = await traced(textOf(name), () => this.#acquire({ waitMs, ttlMs, signal }, claim));
      return new Share({ name, id, mode, owner, ...hold });
    };
    return options.reentrant && owner !== "" ? this.#joinOwner(name, mode, options, acquire) : acquire();
  }

  /** Returns the hold that a reentrant call joins. Throws if the call would wait for the work that makes it. */
  #enclosing(name: Uint8Array, mode: LockMode, { owner, reentrant, waitMs, permits }: LockOptions): Hold | undefined {
    const holds = currentScopes()
      .map((scope) => scope.hold)
      .filter((each) => each.cluster === this.#cluster && each.tenure.guards > 0)
      .filter((each) => Buffer.compare(each.name, name) === 0 && (owner ?? each.owner) === each.owner);
    const [hold] = holds;
    if (!hold || reentrant) return hold;
    const hasRoom = mode !== LockMode.EXCLUSIVE && new Set(holds).size < (permits ?? Infinity);
    if (waitMs === 0 || (mode === hold.mode && hasRoom)) return undefined;
    const advice = "pass reentrant: true to join the hold, or another owner if the work does not await this call";
    throw conflict(`${textOf(name)} is held by the work that asks for it, which would wait for itself; ${advice}`);
  }

  /** An owner has one contender. Its other calls wait for that one, and the next takes over if it gives up. */
  async #joinOwner(
    name: Uint8Array,
    mode: LockMode,
    options: LockOptions,
    acquire: (waitMs: number) => Promise<Share>,
  ): Promise<Share> {
    const key = `${Buffer.from(name).toString("hex")} ${options.owner ?? ""}`;
    const [waitMs, began] = [waitOf(options), performance.now()];
    const leftMs = (): number => waitMs && Math.max(1, began + waitMs - performance.now());
    const busy = (): Error => newError(`lock ${textOf(name)} is busy`, { kind: "retry", reason: "LOCK_BUSY" });
    for (let first = this.#owned.get(key); first; first = this.#owned.get(key)) {
      const decided = deferred();
      const remove = onAbort(first.decided, decided.resolve);
      await within(decided.promise, [options.signal], leftMs(), busy).finally(remove);
      first.hold?.tenure.kept.check();
      if (first.hold && !first.hold.tenure.signal.aborted) return join(first.hold, mode);
    }
    const decided = new AbortController();
    const own: Contender = { decided: decided.signal };
    const forget = (): void => void this.#owned.delete(key);
    this.#owned.set(key, own);
    try {
      const share = await acquire(leftMs());
      own.hold = share.hold;
      onAbort(share.hold.tenure.signal, forget);
      return share;
    } catch (error) {
      forget();
      throw error;
    } finally {
      decided.abort();
    }
  }

  async #campaign(electionName: Bytes, value: Bytes, options: CampaignOptions): Promise<Share> {
    checkOptions("campaign", options, CAMPAIGN);
    const [cluster, name, id] = [this.#cluster, bytesOf("the name", electionName), randomId()];
    this.#enclosing(name, LockMode.EXCLUSIVE, options);
    const request = { name, campaignId: id, value: bytesOf("the value", value) };
    const hold = await this.#acquire(options, {
      label: `the leadership of ${textOf(name)}`,
      ask: async (plan, call, fields) => {
        const grant = await cluster.call(Election.method.campaign, plan, call, () => ({ ...request, ...fields() }));
        return { ...grant, token: grant.term };
      },
      withdraw: (call) => cluster.call(Election.method.resign, CLEAN_UP, call, () => ({ name, campaignId: id })),
    });
    return new Share({ ...hold, name, id, mode: LockMode.EXCLUSIVE, owner: "" });
  }

  async #acquire(options: CampaignOptions, claim: Claim): Promise<Omit<Hold, "name" | "id" | "mode" | "owner">> {
    const [cluster, askedAt] = [this.#cluster, new Instant()];
    const ttlMs = millisecondsOf("ttlMs", options.ttlMs ?? TTL_DEFAULT_MS);
    const grant = await this.#wait(options, ttlMs, claim);
    const kept = await keepOrRevoke(cluster, this.#keeper, grant, ttlMs, askedAt, options.signal);
    const tenure = new Tenure(cluster, kept, claim.label, "LOCK_LOST");
    if (options.signal?.aborted || cluster.stopping.aborted) tenure.abandon("the caller has stopped waiting");
    options.signal?.throwIfAborted();
    cluster.stopping.throwIfAborted();
    tenure.check();
    this.#watch(tenure, grant);
    return { cluster, tenure, key: grant.key, token: grant.token };
  }

  async #wait(options: CampaignOptions, ttlMs: number, claim: Claim): Promise<Grant> {
    const [waitMs, { signal }] = [waitOf(options), options];
    const [cluster, began, stop, timer] = [this.#cluster, performance.now(), new LightSignal(), new Timer()];
    const removers = [signal, cluster.stopping].map((each) => onAbort(each, () => stop.abort(() => each?.reason)));
    const timeoutMs = Math.max(waitMs + ANSWER_SLACK_MS, cluster.timeoutOf());
    const late = (): Error => timedOut(timeoutMs, new Fault(`no member has decided on ${claim.label}`));
    if (waitMs > 0 && waitMs < Infinity) timer.set(timeoutMs, () => stop.abort(late));
    let attempts = 0;
    const fields = (): { ttlMs: bigint; waitMs: bigint } => {
      attempts++;
      // Members take 0 as no limit.
      const leftMs = waitMs === Infinity ? 0 : Math.max(1, Math.ceil(began + waitMs - performance.now()));
      return { ttlMs: BigInt(ttlMs), waitMs: BigInt(leftMs) };
    };
    try {
      return await claim.ask({ effect: "read", waits: waitMs > 0 }, { signal: stop, timeoutMs }, fields);
    } catch (error) {
      const wasRefused = !stop.aborted && error instanceof QuorateError && leftNoContender(error);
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

/** @internal Only people read this name. It joins no reentrant hold. */
export function defaultOwner(): string {
  return `${textOf(Buffer.from(hostname()).subarray(0, HOST_BYTES_MAX))}:${process.pid}`;
}

/** Makes the wait a span, and starts that of the hold beside it. */
async function traced<H extends Pick<Hold, "tenure" | "token">>(name: string, acquire: () => Promise<H>): Promise<H> {
  const attributes = { "quorate.lock.name": name };
  const wait = startSpan("quorate.lock.wait", attributes);
  const hold = await wait.run(acquire).catch((error: unknown) => {
    wait.end(true);
    throw error;
  });
  wait.end(false);
  hold.tenure.span = startSpan("quorate.lock.hold", { "quorate.lock.token": String(hold.token), ...attributes });
  if (hold.tenure.signal.aborted) hold.tenure.span.end(true);
  return hold;
}

function waitOf({ waitMs = Infinity }: CampaignOptions): number {
  return waitMs === Infinity ? waitMs : millisecondsOf("waitMs", waitMs, 0);
}

function join(hold: Hold, mode: LockMode): Share {
  hold.cluster.stopping.throwIfAborted();
  hold.tenure.check();
  if (mode !== hold.mode)
    throw conflict(`the caller holds ${textOf(hold.name)} in another mode; release that hold first`);
  return new Share(hold);
}

function conflict(message: string): QuorateError {
  return newError(message, { kind: "fix_request", reason: "LOCK_CONFLICT" });
}

/** Whether a member has answered, and has left no contender. */
function leftNoContender({ reason, kind }: QuorateError): boolean {
  return reason === "LOCK_BUSY" || kind === "fix_request";
}
