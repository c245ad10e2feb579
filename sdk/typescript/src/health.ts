// Calls the health function of a registration, and passes on each changed result.
//
// Invariants:
// - At most one call runs. A call that is late makes the instance critical, and its result does not count.
// - A note names only the type of an error, because messages hold URLs with passwords. The local log has the message,
//   unless the client has opened a sealed value.

import { cutText, millisecondsOf } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import { invalid, messageOf, typeOf } from "./errors.js";
import { outsideScopes } from "./scope.js";
import { deferred, onAbort, pause, Timer } from "./time.js";

/** How an instance is doing. Callers find instances that are `passing` or `warning`. */
export type Health = "passing" | "warning" | "critical";

/** What a health function may return. No result and `true` are passing, and `false` is critical. */
export type HealthResult = Health | boolean | undefined | void;

/** The options of {@link Client.register} with which the instance follows the program's health. */
export interface HealthOptions {
  /**
   * The library calls this before the first registration, and then regularly. It may be async. An exception, a
   * rejection and a result that is no {@link HealthResult} are critical. The signal aborts when the call is late, or the
   * registration closes.
   */
  health?: ((signal: AbortSignal) => HealthResult | PromiseLike<HealthResult>) | undefined;
  /** The pause between two calls of `health`. The default is 2 000. */
  healthIntervalMs?: number | undefined;
  /** A call of `health` that has not returned in this time makes the instance critical. The default is 5 000. */
  healthTimeoutMs?: number | undefined;
}

/** @internal */
export interface Report {
  readonly health: Health;
  readonly note: string;
}

/** @internal */
export const NOTE_BYTES_MAX = 1024;
const INTERVAL_DEFAULT_MS = 2000;
const TIMEOUT_DEFAULT_MS = 5000;

/** @internal */
export class HealthMonitor {
  readonly timeoutMs: number;
  /** Missing until the first call has returned, or is late. */
  last: Report | undefined;
  readonly #cluster: Cluster;
  readonly #label: string;
  readonly #health: (signal: AbortSignal) => unknown;
  readonly #intervalMs: number;
  readonly #changed: () => void;
  readonly #first = deferred();
  readonly #stopped = new AbortController();

  constructor(cluster: Cluster, label: string, options: HealthOptions, changed: () => void) {
    if (typeof options.health !== "function") throw invalid("health must be a function");
    this.timeoutMs = millisecondsOf("healthTimeoutMs", options.healthTimeoutMs ?? TIMEOUT_DEFAULT_MS);
    this.#cluster = cluster;
    this.#label = label;
    this.#health = options.health;
    this.#intervalMs = millisecondsOf("healthIntervalMs", options.healthIntervalMs ?? INTERVAL_DEFAULT_MS);
    this.#changed = changed;
    void outsideScopes(() => this.#run(this.#stopped.signal));
  }

  /** Resolves when there is a result. */
  get first(): Promise<void> {
    return this.#first.promise;
  }

  /** Does not wait for a running call. */
  stop(): void {
    this.#stopped.abort();
  }

  async #run(stopped: AbortSignal): Promise<void> {
    // The first call must not block the caller of `register`.
    for (await pause(0, stopped); !stopped.aborted; await pause(this.#intervalMs, stopped)) await this.#call();
  }

  async #call(): Promise<void> {
    const [call, timer, health] = [new AbortController(), new Timer(), this.#health];
    const remove = onAbort(this.#stopped.signal, () => {
      timer.clear();
      call.abort();
    });
    timer.set(this.timeoutMs, () => {
      const time = this.timeoutMs % 1000 === 0 ? `${this.timeoutMs / 1000}s` : `${this.timeoutMs}ms`;
      this.#take({ health: "critical", note: `the health function has not returned within ${time}` });
      call.abort();
    });
    try {
      const report = reportOf(await health(call.signal));
      if (!call.signal.aborted) this.#take(report);
    } catch (error) {
      const note = cutText(`the health function has thrown ${typeOf(error)}`, NOTE_BYTES_MAX);
      const detail = `: ${messageOf(this.#cluster.concealed(error))}`;
      if (!call.signal.aborted) this.#take({ health: "critical", note }, detail);
    } finally {
      timer.clear();
      remove();
    }
  }

  #take(report: Report, detail = ""): void {
    if (report.health === this.last?.health && report.note === this.last.note) return;
    if (report.health !== "passing") this.#cluster.warn(`${this.#label} is ${report.health}: ${report.note}${detail}`);
    else if (this.last) this.#cluster.warn(`${this.#label} is passing again`);
    this.last = report;
    this.#first.resolve();
    this.#changed();
  }
}

function reportOf(result: unknown): Report {
  if (result === undefined || result === true || result === "passing") return { health: "passing", note: "" };
  if (result !== false && result !== "critical" && result !== "warning") {
    return { health: "critical", note: "the health function has returned an unknown result" };
  }
  return { health: result || "critical", note: `the health function has returned ${String(result)}` };
}
