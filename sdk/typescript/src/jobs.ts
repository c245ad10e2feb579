// Jobs that run once in the cluster, and leaders that campaign again.
//
// Invariants:
// - The lock alone would run a short job twice. So the key `<name>.slot` has the last slot, and only a holder writes it.
// - With the record before the work, the work runs only after the cluster has confirmed that write.
// - With the record after the work, a recorded slot means success, whatever happens to the lock afterwards.
// - Only its program ends `every`. No outage ends `lead`, and each end that the program did not ask for is logged.

import { bigintOf, bytesOf, choiceOf, millisecondsOf, stringOf, textOf } from "./arguments.js";
import { type Claims, TTL_DEFAULT_MS } from "./claim.js";
import type { Cluster } from "./cluster.js";
import { invalid, isOutage, LockLostError, messageOf, QuorateError, quorateErrorsIn } from "./errors.js";
import { Guard, Leadership } from "./guard.js";
import { Kv } from "./kv.js";
import { LastRuns } from "./last-run.js";
import { KEY_DELETED } from "./lease.js";
import { CAMPAIGN, checkOptions } from "./options.js";
import { currentScopes, outsideScopes } from "./scope.js";
import type { Share } from "./share.js";
import { ignore, onAbort, pause } from "./time.js";
import type { Bytes } from "./types.js";

/** The options of {@link Client.lead}, which all jobs have. */
export interface LeadOptions {
  /** The hold ends this long after its program has died, at least 500. The default is 10 000. */
  ttlMs?: number | undefined;
  /** Stops the job: it ends a wait, and aborts the signal of a running work's guard. */
  signal?: AbortSignal | undefined;
}

/** The options of {@link Client.every}. */
export interface EveryOptions extends LeadOptions {
  /** The slot counts as done `before` the work (at most once, the default) or `after` its success (at least once). */
  record?: "before" | "after" | undefined;
}

/** The options of {@link Client.once}. */
export interface OnceOptions extends EveryOptions {
  /** After this time in the queue, the call rejects with {@link LockBusyError}. 0 only tries. By default, it waits. */
  waitMs?: number | undefined;
}

/** The work of one slot. It must stop when `guard.signal` aborts. */
export type SlotWork = (guard: Guard, slot: bigint) => unknown;

/** A periodic job. Made by {@link Client.every}. */
export interface Job extends AsyncDisposable {
  /** Starts no further slot, aborts the signal of a running work, and waits for its end. */
  close(): Promise<void>;
}

/** A job reads the wall clock at least this often, because it can jump. A failed attempt is repeated as often. */
const PAUSE_MS = 500;
/** A record that is this far beyond the next slot comes from no usual difference between clocks. */
const FUTURE_MS = 60_000;
const TTL_MIN_MS = 500;
const STOPPED = "its job was stopped";
const RECORDS_FIRST = { before: true, after: false };
/** Neither time nor new credentials change these refusals. */
const HOPELESS = new Set<string | undefined>(["INVALID_ARGUMENT", "TOO_LARGE", "LOCK_CONFLICT"]);

/** The end of a work that has not lost its leadership. */
type Ending<T> = { value: T } | { error: unknown; isTemporary: boolean };

/** The last slot of a job, or -Infinity. */
type Recorded = bigint | number;

/** @internal */
export class Jobs {
  readonly #cluster: Cluster;
  readonly #claims: Claims;
  readonly #kv: Kv;
  readonly #lastRuns: LastRuns;

  constructor(cluster: Cluster, claims: Claims) {
    this.#cluster = cluster;
    this.#claims = claims;
    this.#kv = new Kv(cluster);
    this.#lastRuns = new LastRuns(cluster);
  }

  async once(name: string, given: bigint | number, options: OnceOptions, work: SlotWork): Promise<boolean> {
    checkOptions("once", options, { ...CAMPAIGN, record: 0 });
    this.#check(name, options);
    const slot = bigintOf("the slot", Number.isSafeInteger(given) ? BigInt(given) : (given as bigint));
    const isDue = slot > (await this.#lastSlot(name, options.signal));
    if (isDue && (await this.#runSlot(name, slot, options, (guard) => work(guard, slot)))) return true;
    await this.#lastRuns.logSkip(name, slot, options);
    return false;
  }

  every(name: string, period: number, options: EveryOptions, work: SlotWork): Job {
    checkOptions("every", options, { ttlMs: 0, signal: 0, record: 0 });
    this.#check(name, options);
    const [periodMs, stop] = [millisecondsOf("the period", period), new AbortController()];
    const removers = [options.signal, this.#cluster.draining].map((each) => onAbort(each, () => stop.abort()));
    const running = outsideScopes(() => this.#repeat(name, periodMs, { ...options, signal: stop.signal }, work));
    const close = async (): Promise<void> => {
      stop.abort();
      // A work that closes its own job cannot wait for itself.
      if (!currentScopes().some(({ hold }) => textOf(hold.name) === name)) await running;
    };
    void running.finally(() => removers.forEach((remove) => remove()));
    return { close, [Symbol.asyncDispose]: close };
  }

  async lead<T>(
    name: Bytes,
    value: Bytes,
    options: LeadOptions,
    work: (leadership: Leadership) => T | Promise<T>,
  ): Promise<T | undefined> {
    checkOptions("lead", options, { ttlMs: 0, signal: 0 });
    const [cluster, { stopping }] = [this.#cluster, this.#cluster];
    stopping.throwIfAborted();
    const label = `the campaign for ${textOf(bytesOf("the name", name))}`;
    const refusals = cluster.refusals(`${label} must wait`);
    const { ttlMs = TTL_DEFAULT_MS } = options;
    const isStopped = (): boolean => stopping.aborted || options.signal?.aborted === true;
    const warn = (message: string): void => (isStopped() ? undefined : cluster.warn(message));
    let hasWarned = false;
    let workFailure: string | undefined;
    try {
      while (!isStopped()) {
        let share: Share;
        try {
          share = await this.#claims.campaign(name, value, options);
        } catch (error) {
          if (isStopped()) break;
          if (!(error instanceof QuorateError) || HOPELESS.has(error.reason)) throw error;
          refusals.report(error);
          await pause(PAUSE_MS, stopping, options.signal);
          continue;
        }
        refusals.clear();
        share.cancelAt(options.signal, STOPPED);
        // A term that lasts longer than a failing call and the lease ends a series of failures.
        const stableAt = performance.now() + cluster.timeoutOf() + ttlMs;
        onAbort(share.signal, () => {
          if (performance.now() > stableAt) hasWarned = false;
          if (!share.wasGivenUp) warn(`${messageOf(share.signal.reason)}; campaigning again when its work has ended`);
        });
        const ending = await this.#serveTerm(share, ttlMs, work);
        if (!ending) continue;
        if ("value" in ending) {
          warn(`${label} has ended for good, because its work has returned`);
          return ending.value;
        }
        const failure = messageOf(cluster.concealed(ending.error));
        if (!ending.isTemporary) {
          workFailure = failure;
          throw ending.error;
        }
        if (!hasWarned) warn(`${label} starts again, because its work has failed: ${failure}`);
        hasWarned = true;
        await pause(PAUSE_MS, stopping, options.signal);
      }
    } catch (error) {
      warn(`${label} has ended for good: ${workFailure ?? messageOf(error)}`);
      throw error;
    }
    return undefined;
  }

  /** Runs the work of a leader, and resigns. Returns nothing after a loss. */
  async #serveTerm<T>(
    share: Share,
    ttlMs: number,
    work: (leadership: Leadership) => T | Promise<T>,
  ): Promise<Ending<T> | undefined> {
    const { reachability } = this.#cluster;
    const term: { ending?: Ending<T>; endedAt: number } = { endedAt: Infinity };
    const heals = (error: QuorateError): boolean =>
      isOutage(error) || error.reason === "UNAUTHENTICATED" || (error.kind === "reacquire" && !share.wasGivenUp);
    const serve = async (): Promise<void> => {
      let ending: Ending<T>;
      try {
        ending = { value: await work(new Leadership(share)) };
      } catch (error) {
        // Programs also replace the error of a call with one that has no cause.
        const hadOutage = reachability.isInDoubt || performance.now() - reachability.callFailedAt < ttlMs;
        ending = { error, isTemporary: hadOutage || quorateErrorsIn(error).some(heals) };
      }
      if (share.isHeld() || share.wasGivenUp) [term.ending, term.endedAt] = [ending, performance.now()];
    };
    await share.run(serve, true).catch(ignore);
    const { ending, endedAt } = term;
    // A work with its own short timeout fails before the client notices a silent member. The resignation shows it.
    if (ending && "error" in ending) ending.isTemporary ||= reachability.attemptFailedAt >= endedAt;
    return ending;
  }

  #check(name: string, { record = "before", ttlMs = TTL_MIN_MS }: EveryOptions): void {
    this.#cluster.stopping.throwIfAborted();
    if (/^$|\/$/.test(stringOf("the name", name))) throw invalid("the name of a job must not be empty or end with /");
    choiceOf("record", record, RECORDS_FIRST);
    millisecondsOf("ttlMs", ttlMs, TTL_MIN_MS);
  }

  async #lastSlot(name: string, signal: AbortSignal | undefined): Promise<Recorded> {
    const text = (await this.#kv.get(`${name}.slot`, { signal }))?.text.trim();
    if (text === undefined) return -Infinity;
    if (/^[+-]?\d{1,19}$/.test(text) && BigInt.asIntN(64, BigInt(text)) === BigInt(text)) return BigInt(text);
    throw invalid(`the key ${name}.slot must have the last slot of the job as a decimal number; correct or delete it`);
  }

  async #runSlot(
    name: string,
    slot: bigint,
    options: OnceOptions,
    work: (guard: Guard, last: Recorded) => unknown,
    endsAt = Infinity,
  ): Promise<boolean> {
    const { record = "before", ...wait } = options;
    const share = await this.#claims.lock(name, wait);
    share.cancelAt(options.signal, STOPPED);
    const guard = new Guard(share);
    const writeRecord = async (): Promise<unknown> => {
      // A work that was told to stop may have returned early, so its slot stays open.
      guard.check();
      return guard.put(`${name}.slot`, String(slot));
    };
    let hasSucceeded = false;
    const run = async (): Promise<boolean> => {
      if (Date.now() >= endsAt) return false;
      const last = await this.#lastSlot(name, guard.signal);
      if (slot <= last) return false;
      this.#cluster.stopping.throwIfAborted();
      const finish = await this.#lastRuns.begin(name, slot, guard);
      try {
        if (RECORDS_FIRST[record]) await writeRecord();
        guard.check();
        await work(guard, last);
        if (!RECORDS_FIRST[record]) await this.#confirmRecord(writeRecord(), name, slot, options.signal);
      } catch (error) {
        await finish(share.isAbort(error) ? "stopped" : "failed", error);
        throw error;
      }
      const isRecordedLast = !RECORDS_FIRST[record];
      const isComplete = isRecordedLast || share.isHeld();
      await finish(isComplete ? "ok" : "stopped");
      // A stop or an outage during this put is no failure of the job. But a deleted key may have been gone earlier.
      const wasSignalledLate = isComplete && !share.isHeld() && share.hold.tenure.kept.ended !== KEY_DELETED;
      hasSucceeded = isRecordedLast || wasSignalledLate;
      return true;
    };
    return share.run(run, true).catch((error: unknown) => {
      if (hasSucceeded) return true;
      throw error;
    });
  }

  /** Waits for the write of a record. If its outcome is unknown or the lock is lost, the stored slot decides. */
  async #confirmRecord(write: Promise<unknown>, name: string, slot: bigint, signal?: AbortSignal): Promise<void> {
    try {
      await write;
    } catch (error) {
      const mayBeRecorded =
        error instanceof LockLostError || (error instanceof QuorateError && error.happened !== "no");
      if (!mayBeRecorded || slot > (await this.#lastSlot(name, signal).catch(() => -Infinity))) throw error;
    }
  }

  async #repeat(
    name: string,
    periodMs: number,
    options: EveryOptions & { signal: AbortSignal },
    work: SlotWork,
  ): Promise<void> {
    const [cluster, { signal }] = [this.#cluster, options];
    const refusals = cluster.refusals(`the job ${name} cannot run`);
    const isStopped = (): boolean => signal.aborted || cluster.stopping.aborted;
    let done: number | undefined;
    let missedAfter: Recorded | undefined;
    let hasWarned = false;
    while (!isStopped()) {
      const slot = Math.floor(Date.now() / periodMs) * periodMs;
      const endsAt = slot + periodMs;
      const begin = (guard: Guard, last: Recorded): unknown => {
        done = slot;
        const missed = Math.ceil((slot - Number(last)) / periodMs) - 1;
        if (missed > 0 && missed < Infinity && last !== missedAfter) {
          missedAfter = last;
          cluster.warn(`the job ${name} has missed ${missed} of its slots, and does not make them up`);
        }
        return work(guard, BigInt(slot));
      };
      try {
        if (slot !== done) {
          const last = await this.#lastSlot(name, signal);
          if (last > endsAt + FUTURE_MS && !hasWarned) {
            hasWarned = true;
            cluster.warn(
              `the job ${name} waits, because ${name}.slot is far in the future; check the clocks, or delete that key`,
            );
          }
          const waitMs = Math.min(endsAt - Date.now(), periodMs);
          if (slot > last && waitMs > 0) await this.#runSlot(name, BigInt(slot), { ...options, waitMs }, begin, endsAt);
          done = slot;
          refusals.clear();
        }
      } catch (error) {
        if (done !== slot) {
          if (error instanceof QuorateError && !isStopped()) refusals.report(error);
        } else if (!(error instanceof LockLostError && isStopped())) {
          const cause = cluster.concealed(error);
          cluster.report(new Error(`the job ${name} has failed in slot ${slot}: ${messageOf(cause)}`, { cause }));
        }
      }
      await pause(Math.min(endsAt - Date.now(), PAUSE_MS), signal);
    }
  }
}
