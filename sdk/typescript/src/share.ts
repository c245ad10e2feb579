// One guard's part in a hold. A reentrant lock has several: the last release ends the hold, and a loss reaches all.

import { isError } from "./errors.js";
import type { Hold } from "./guard.js";
import { CLIENT_CLOSED } from "./lease.js";
import { inScope, type Scope } from "./scope.js";
import { LightSignal, type Signal } from "./signal.js";
import { deferred, ignore, onAbort } from "./time.js";

export class Share {
  readonly hold: Hold;
  /** The holder has released the share before any loss. */
  wasGivenUp = false;
  readonly signal = new LightSignal();
  readonly #removers: (() => void)[] = [];
  #release: Promise<void> | undefined;

  constructor(hold: Hold) {
    const { cluster, tenure } = (this.hold = hold);
    tenure.guards++;
    this.#removers.push(onAbort(tenure.signal, () => this.#end(() => tenure.signal.reason)));
    this.cancelAt(cluster.draining, CLIENT_CLOSED);
  }

  /** Reads the clock. */
  isHeld(): boolean {
    this.hold.tenure.kept.check();
    return !this.signal.aborted;
  }

  check(): void {
    if (!this.isHeld()) this.signal.throwIfAborted();
  }

  /** Like `check`, but a holder that was told to stop passes while it has the lock, so it can save its progress. */
  checkFence(): void {
    if (this.#release) this.check();
    this.hold.tenure.check();
  }

  /** Whether an error only passes on the signal. Node's own functions wrap its reason in an AbortError. */
  isAbort(error: unknown): boolean {
    return this.signal.aborted && [error, isError(error) && error.cause].includes(this.signal.reason);
  }

  /** Tells the holder to stop when `signal` aborts. The lease is still renewed until the release. */
  cancelAt(signal: Signal | undefined, why: string): void {
    const lost = (): Error => this.hold.tenure.lost(why);
    if (!this.signal.aborted) this.#removers.push(onAbort(signal, () => this.#end(lost)));
  }

  release(): Promise<void> {
    if (!this.#release) {
      // A listener of the signal may call `release`, and must already see this one.
      const { promise, resolve, reject } = deferred();
      this.#release = promise;
      this.#leave().then(resolve, reject);
    }
    return this.#release;
  }

  leaveScope(isQuiet = false): Promise<void> {
    return this.#release?.catch(ignore) ?? this.hold.tenure.onlyLoss(this.release(), isQuiet);
  }

  /** Runs `work` in a scope that nested locks and a closing client know, and then releases the share. */
  async run<T>(work: () => T | Promise<T>, isQuiet = false): Promise<T> {
    const [{ cluster, tenure }, ended] = [this.hold, deferred()];
    const scope: Scope = { work: { hold: this.hold, skipWait: ended.resolve } };
    const leave = (): Promise<void> => {
      scope.work = undefined;
      tenure.works--;
      cluster.works.delete(ended.promise);
      ended.resolve();
      return this.leaveScope(isQuiet);
    };
    tenure.works++;
    cluster.works.add(ended.promise);
    let result: T;
    try {
      cluster.stopping.throwIfAborted();
      this.check();
      result = await tenure.span.run(() => inScope(scope, work));
    } catch (error) {
      const isLoss = this.isAbort(error);
      await leave().catch(ignore);
      throw isLoss ? this.signal.reason : error;
    }
    await leave();
    return result;
  }

  async #leave(): Promise<void> {
    const [{ tenure }, wasHeld] = [this.hold, this.isHeld()];
    this.wasGivenUp = wasHeld;
    const released = --tenure.guards === 0 ? tenure.release() : undefined;
    this.#end(() => tenure.released());
    if (wasHeld) return released;
    await released?.catch(ignore);
    this.signal.throwIfAborted();
  }

  #end(makeReason: () => unknown): void {
    for (const remove of this.#removers.splice(0)) remove();
    this.signal.abort(makeReason);
  }
}
