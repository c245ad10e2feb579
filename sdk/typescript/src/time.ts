// Clocks, timers and cancellation. Every timer here can be stopped, so that a closed client leaves none behind.

import { LightSignal, type Signal } from "./signal.js";

/** `setTimeout` fires at once for longer times. */
export const TIMER_MAX_MS = 2 ** 31 - 1;
/** After a pause of this process, a member gets at most this long to show that it is alive. */
const GRACE_MAX_MS = 500;
/** This many bytes show that a transfer goes on. Idle messages and pings are much smaller. */
export const PROGRESS_BYTES = 4096;
/** A socket has no event for bytes that HTTP/2 consumes, so its counter is read this often. */
const SAMPLE_MS = 400;

/** A moment on two clocks. The monotonic clock stops while the machine is suspended, and the wall clock can jump. */
export class Instant {
  readonly #monotonic = performance.now();
  readonly #wall = Date.now();

  elapsedMs(): number {
    return Math.max(performance.now() - this.#monotonic, Date.now() - this.#wall);
  }
}

/** A timer that is set again and again. It accepts times of any length. */
export class Timer {
  #timeout: NodeJS.Timeout | undefined;

  set(ms: number, fire: () => void): void {
    this.clear();
    const rest = (): void => this.set(ms - TIMER_MAX_MS, fire);
    this.#timeout = setTimeout(ms > TIMER_MAX_MS ? rest : fire, Math.max(1, Math.min(Math.ceil(ms), TIMER_MAX_MS)));
  }

  clear(): void {
    clearTimeout(this.#timeout);
  }
}

/**
 * A timer that blames a member for silence. After a blocked event loop, Node runs timers before it reads sockets. So
 * a timer that fires late waits once more, for as long as it was late.
 */
export class Watchdog extends Timer {
  override set(ms: number, fire: () => void): void {
    const due = performance.now() + ms;
    super.set(ms, () => super.set(Math.min(performance.now() - due, GRACE_MAX_MS), fire));
  }

  /** Fires after `ms` without progress. `bytes` reads a counter of received bytes, which may start again. */
  setIdle(ms: number, bytes: () => number, fire: () => void): void {
    let [mark, due] = [bytes(), performance.now() + ms];
    const sample = (): void => {
      const [count, now] = [bytes(), performance.now()];
      if (count >= mark + PROGRESS_BYTES) [mark, due] = [count, now + ms];
      mark = Math.min(mark, count);
      if (now >= due) fire();
      else this.set(Math.min(due - now, SAMPLE_MS), sample);
    };
    this.set(Math.min(ms, SAMPLE_MS), sample);
  }
}

/** A random pause below 10 ms × 2ⁿ. */
export function backoffMs(failures: number, maxMs: number): number {
  return Math.random() * Math.min(10 * 2 ** failures, maxMs);
}

/**
 * Each signal gets one listener, because Node warns about more than ten. It is removed with the last handler, because
 * Node never frees a signal of `AbortSignal.any` that has a listener.
 */
const abortHandlers = new WeakMap<AbortSignal, Set<() => void>>();

function callAbortHandlers(this: AbortSignal): void {
  abortHandlers.get(this)?.forEach((handler) => handler());
}

/** Calls `handler` when `signal` aborts, or at once if it has. Returns a function that removes the handler. */
export function onAbort(signal: Signal | undefined, handler: () => void): () => void {
  if (signal?.aborted) handler();
  if (!signal || signal.aborted) return ignore;
  if (signal instanceof LightSignal) return signal.addHandler(handler);
  const handlers = abortHandlers.get(signal) ?? new Set();
  if (handlers.size === 0) {
    abortHandlers.set(signal, handlers);
    signal.addEventListener("abort", callAbortHandlers, { once: true });
  }
  handlers.add(handler);
  return () => {
    if (handlers.delete(handler) && handlers.size === 0) signal.removeEventListener("abort", callAbortHandlers);
  };
}

type Signals = readonly (Signal | undefined)[];

/**
 * Waits for `promise`, but rejects with the reason of the first aborted signal, or with `late()` after `ms`.
 * A promise keeps each of its waiters until it settles. So use a signal for an event that may never come.
 */
export async function within<T>(promise: Promise<T>, signals: Signals, ms = Infinity, late?: () => Error): Promise<T> {
  const outcome = deferred<T>();
  const timer = new Timer();
  if (ms !== Infinity) timer.set(ms, () => outcome.reject(late?.()));
  const removers = signals.map((signal) => onAbort(signal, () => outcome.reject(signal?.reason)));
  promise.then(outcome.resolve, outcome.reject);
  try {
    return await outcome.promise;
  } finally {
    timer.clear();
    removers.forEach((remove) => remove());
  }
}

/** Resolves after `ms`, or as soon as a signal aborts. */
export function pause(ms: number, ...signals: Signals): Promise<void> {
  return within(new Promise<void>(ignore), signals, ms).catch(ignore);
}

export interface Deferred<T> {
  readonly promise: Promise<T>;
  readonly resolve: (value: T) => void;
  readonly reject: (error: unknown) => void;
}

/** A promise that is settled from outside. Its rejection needs no handler. */
export function deferred<T = void>(): Deferred<T> {
  let resolve: (value: T) => void = ignore;
  let reject: (error: unknown) => void = ignore;
  const promise = new Promise<T>((...settle) => ([resolve, reject] = settle));
  promise.catch(ignore);
  return { promise, resolve, reject };
}

export function ignore(): void {
  // For outcomes that change nothing.
}
