// The circuit breaker of one instance, and the retry budget of one service. The numbers are those of all libraries.
//
// Invariants:
// - A resting instance gets no request while another one is available. After its rest, it gets one trial at a time.
// - Only the failure of a trial makes the next rest longer. Older requests in flight give no new information.
// - The owner hears once that the breaker opens, and once that it closes. It hears nothing of failed trials.

/** An instance rests after this many failures in a row, or if half of at least 20 requests within 10 s have failed. */
const FAILURES_IN_A_ROW = 5;
const WINDOW_REQUESTS = 20;
const WINDOW_MS = 10_000;
/** Each failed trial doubles the rest. A trial without a result ends after the longest rest. */
const REST_MIN_MS = 500;
const REST_MAX_MS = 30_000;
/** Retries add at most a fifth to the load of a service, and a quiet caller still gets some. */
const RETRIES_PER_SUCCESS = 0.2;
const RETRIES_PER_SECOND = 10;
/** A busy caller must not save up a storm of retries. */
const RETRIES_MAX = 100;

export type Outcome = "succeeded" | "failed" | "refused" | "cancelled";

/** Takes the outcome of a request. The cause of a failure is for the log, so it has no URL, header or body. */
export type Settle = (outcome: Outcome, cause?: string) => void;

/** The line for the log when calls to an instance stop for a cause, or go on without one. */
export function lineOfCalls(instance: string, authority: string, cause: string | undefined): string {
  if (cause === undefined) return `calling the instance ${instance} again`;
  return `stopped calling the instance ${instance} at ${authority}: ${cause}`;
}

/** The successes and failures of the current window of time. */
class Counts {
  successes = 0;
  failures = 0;
  readonly #began = performance.now();

  current(): Counts {
    return performance.now() - this.#began < WINDOW_MS ? this : new Counts();
  }
}

export class Breaker {
  #phase: "working" | "resting" | "trial" = "working";
  #until = 0;
  #rests = 0;
  #failuresInARow = 0;
  #counts = new Counts();
  readonly #changed: ((cause?: string) => void) | undefined;

  /** `changed` gets the cause when the breaker opens, and nothing when it closes. */
  constructor(changed?: (cause?: string) => void) {
    this.#changed = changed;
  }

  get isAvailable(): boolean {
    return this.#phase === "working" || performance.now() >= this.#until;
  }

  /** Starts a request. Returns a function that takes its outcome. */
  begin(): Settle {
    if (this.#phase === "working") return (outcome, cause = outcome) => this.#count(outcome, cause);
    const isTrial = this.isAvailable;
    if (isTrial) [this.#phase, this.#until] = ["trial", performance.now() + REST_MAX_MS];
    return (outcome) => {
      if (outcome === "succeeded") return this.recover();
      if (!isTrial || this.#phase !== "trial") return;
      if (outcome === "cancelled") this.#until = 0;
      else this.rest(outcome);
    };
  }

  rest(cause: string): void {
    if (this.#phase === "working") this.#changed?.(cause);
    if (this.#phase === "resting" && !this.isAvailable) return;
    const restMs = Math.min(REST_MIN_MS * 2 ** this.#rests++, REST_MAX_MS) * (0.75 + Math.random() / 2);
    [this.#phase, this.#until] = ["resting", performance.now() + restMs];
  }

  recover(): void {
    if (this.#phase !== "working") this.#changed?.();
    [this.#phase, this.#rests, this.#failuresInARow, this.#counts] = ["working", 0, 0, new Counts()];
  }

  #count(outcome: Outcome, cause: string): void {
    if (outcome === "cancelled" || this.#phase !== "working") return;
    const counts = (this.#counts = this.#counts.current());
    if (outcome === "succeeded") {
      counts.successes++;
      this.#failuresInARow = 0;
      return;
    }
    counts.failures++;
    const failsOften = counts.failures + counts.successes >= WINDOW_REQUESTS && counts.failures >= counts.successes;
    if (++this.#failuresInARow >= FAILURES_IN_A_ROW || failsOften || outcome === "refused") this.rest(cause);
  }
}

export class RetryBudget {
  #retries = RETRIES_MAX;
  #filledAt = performance.now();

  deposit(): void {
    this.#retries += RETRIES_PER_SUCCESS;
  }

  withdraw(): boolean {
    const now = performance.now();
    this.#retries = Math.min(this.#retries + ((now - this.#filledAt) / 1000) * RETRIES_PER_SECOND, RETRIES_MAX);
    this.#filledAt = now;
    if (this.#retries < 1) return false;
    this.#retries--;
    return true;
  }
}
