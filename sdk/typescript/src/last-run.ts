// The key `<name>.last-run`, which tells people who ran a job, when, and with what result.
//
// Invariant: the key decides nothing. No failure to read or write it fails a job, and it may have any content.

import { defaultOwner } from "./claim.js";
import type { Cluster } from "./cluster.js";
import { isRefusal, messageOf } from "./errors.js";
import type { Guard } from "./guard.js";
import type { EveryOptions } from "./jobs.js";
import { Kv } from "./kv.js";

/** The first line of an error, up to 200 characters. */
const SUMMARY = /^.{0,200}/u;
/** A program may give each job a new name. So only this many of the newest refusals are remembered. */
const REFUSED_MAX = 256;

type Finish = (result: "ok" | "failed" | "stopped", error?: unknown) => Promise<void>;

export class LastRuns {
  readonly #cluster: Cluster;
  /** The jobs whose refusal was logged. */
  readonly #refused = new Set<string>();

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  /** Records the start of a run. Returns a function that records its result. */
  async begin(name: string, slot: bigint, guard: Guard): Promise<Finish> {
    const run = { slot: String(slot), owner: defaultOwner(), key: guard.key, began_ms: Date.now() };
    const put = async (fields: object): Promise<void> => {
      try {
        await guard.put(`${name}.last-run`, JSON.stringify({ ...run, ...fields }));
      } catch (error) {
        this.#warnOfRefusal(name, error);
      }
    };
    await put({ result: "running" });
    return (result, cause) => {
      const message = messageOf(this.#cluster.concealed(cause));
      const error = result === "failed" ? SUMMARY.exec(message)?.[0].toWellFormed() : undefined;
      return put({ ended_ms: Date.now(), result, error });
    };
  }

  /** With the record after the work, a recorded slot has succeeded, whatever this key says. */
  async logSkip(name: string, slot: bigint, { record, signal }: EveryOptions): Promise<void> {
    const skips = `the job ${name} skips slot ${String(slot)}`;
    try {
      const kv = record === "after" ? undefined : await new Kv(this.#cluster).get(`${name}.last-run`, { signal });
      const run = JSON.parse(kv?.text ?? "{}") as { slot?: unknown; result?: unknown };
      if (run.slot === String(slot) && (run.result === "failed" || run.result === "stopped")) {
        return this.#cluster.warn(`${skips}, whose run did not succeed; to repeat such runs, pass record: "after"`);
      }
    } catch (error) {
      this.#warnOfRefusal(name, error);
    }
    this.#cluster.info(`${skips}, because this slot or a later one is recorded`);
  }

  #warnOfRefusal(name: string, error: unknown): void {
    if (!isRefusal(error) || this.#refused.has(name)) return;
    const [oldest = name] = this.#refused.add(name);
    if (this.#refused.size > REFUSED_MAX) this.#refused.delete(oldest);
    this.#cluster.warn(`the job ${name} goes on without the key ${name}.last-run: ${messageOf(error)}`);
  }
}
