// Jobs that run once in the cluster, and leaders that campaign again.
//
// Invariants:
// - The lock alone would run a short job twice. So the key `<name>.slot` has the last slot, and only a holder writes it.
// - With the record before the work, the work runs only after the cluster has confirmed that write.

import { bigintOf, bytesOf, choiceOf, millisecondsOf, stringOf, textOf } from "./arguments.js";
import type { Claims } from "./claim.js";
import type { Cluster } from "./cluster.js";
import { invalid, messageOf, QuorateError } from "./errors.js";
import { Guard, Leadership } from "./guard.js";
import { Kv } from "./kv.js";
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

/** @internal */
export class Jobs {
  readonly #cluster: Cluster;
  readonly #claims: Claims;
  readonly #kv: Kv;

  constructor(cluster: Cluster, claims: Claims) {
    this.#cluster = cluster;
    this.#claims = claims;
    this.#kv = new Kv(cluster);
  }

  async once(name: string, given: bigint | number, options: OnceOptions, work: SlotWork): Promise<boolean> {
    checkOptions("once", options, { ...CAMPAIGN, record: 0 });
    this.#check(name, options);
    const slot = bigintOf("the slot", Number.isSafeInteger(given) ? BigInt(given) : (given as bigint));
    return slot > (await this.#lastSlot(name, options.signal)) && this.#runSlot(name, slot, options, work);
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
    const { stopping } = this.#cluster;
    stopping.throwIfAborted();
    const refusals = this.#cluster.refusals(`the campaign for ${textOf(bytesOf("the name", name))} must wait`);
    const isStopped = (): boolean => stopping.aborted || options.signal?.aborted === true;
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
      onAbort(share.signal, () => {
        if (share.wasGivenUp || isStopped()) return;
        this.#cluster.warn(`${messageOf(share.signal.reason)}; campaigning again when its work has ended`);
      });
      const term: { result?: Promise<T> } = {};
      const serve = async (): Promise<void> => {
        const result = (async () => work(new Leadership(share)))();
        await result.catch(ignore);
        if (share.isHeld() || share.wasGivenUp) term.result = result;
      };
      await share.run(serve, true).catch(ignore);
      if (term.result) return term.result;
    }
    return undefined;
  }

  #check(name: string, { record = "before", ttlMs = TTL_MIN_MS }: EveryOptions): void {
    this.#cluster.stopping.throwIfAborted();
    if (/^$|\/$/.test(stringOf("the name", name))) throw invalid("the name of a job must not be empty or end with /");
    choiceOf("record", record, RECORDS_FIRST);
    millisecondsOf("ttlMs", ttlMs, TTL_MIN_MS);
  }

  async #lastSlot(name: string, signal: AbortSignal | undefined): Promise<bigint | number> {
    const text = (await this.#kv.get(`${name}.slot`, { signal }))?.text.trim();
    if (text === undefined) return -Infinity;
    if (/^[+-]?\d{1,19}$/.test(text) && BigInt.asIntN(64, BigInt(text)) === BigInt(text)) return BigInt(text);
    throw invalid(`the key ${name}.slot must have the last slot of the job as a decimal number; correct or delete it`);
  }

  async #runSlot(
    name: string,
    slot: bigint,
    options: OnceOptions,
    work: SlotWork,
    endsAt = Infinity,
  ): Promise<boolean> {
    const { record = "before", ...wait } = options;
    const share = await this.#claims.lock(name, wait);
    share.cancelAt(options.signal, STOPPED);
    const guard = new Guard(share);
    const writeRecord = (): Promise<unknown> => {
      // A work that was told to stop may have returned early, so its slot stays open.
      guard.check();
      return guard.put(`${name}.slot`, String(slot));
    };
    return share.run(async () => {
      if (Date.now() >= endsAt || slot <= (await this.#lastSlot(name, guard.signal))) return false;
      this.#cluster.stopping.throwIfAborted();
      if (RECORDS_FIRST[record]) await writeRecord();
      guard.check();
      await work(guard, slot);
      if (!RECORDS_FIRST[record]) await writeRecord();
      return true;
    }, true);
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
    let hasWarned = false;
    while (!isStopped()) {
      const slot = Math.floor(Date.now() / periodMs) * periodMs;
      const endsAt = slot + periodMs;
      const begin: SlotWork = (...given) => {
        done = slot;
        return work(...given);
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
      } catch (cause) {
        if (done !== slot) {
          if (cause instanceof QuorateError && !isStopped()) refusals.report(cause);
        } else if (!(cause instanceof QuorateError && (isStopped() || cluster.reachability.isInDoubt))) {
          cluster.report(new Error(`the job ${name} has failed in slot ${slot}: ${messageOf(cause)}`, { cause }));
        }
      }
      await pause(Math.min(endsAt - Date.now(), PAUSE_MS), signal);
    }
  }
}
