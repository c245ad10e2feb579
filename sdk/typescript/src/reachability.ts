// Decides whether the cluster is reachable, and logs each change once.
//
// Invariants:
// - Only an answer that needed a quorum ends a doubt. A lone member also answers `Admin.Status`.
// - During a doubt, the client asks for such an answer itself. So the state does not depend on the program's calls.

import type { Cluster } from "./cluster.js";
import { QuorateError } from "./errors.js";
import { Cluster as ClusterService } from "./gen/quorate/v1/cluster_pb.js";
import { Listeners } from "./inbox.js";
import { untraced } from "./tracing.js";
import type { ClientState } from "./types.js";

/** Failures for this long are an outage. An election or a move to another member takes less. */
const OUTAGE_MS = 3000;
/** The pause before each probe lets the program's own retries end most doubts. */
const PROBE_PAUSE_MS = 400;
/** A probe has the default time of a call, whatever the program has chosen for its own calls. */
const PROBE_MS = 5000;

export class Reachability {
  state: ClientState = "connected";
  readonly listeners: Listeners<ClientState>;
  /** The last failure. */
  cause = "";
  /** When an attempt, and when a whole call, last failed through an outage. Both are times of `performance.now`. */
  attemptFailedAt = -Infinity;
  callFailedAt = -Infinity;
  readonly #cluster: Cluster;
  #failingSince: number | undefined;
  /** Exists during a probe and the pause before it. */
  #timer: NodeJS.Timeout | undefined;
  #closed = false;

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
    this.listeners = new Listeners(cluster);
  }

  get isInDoubt(): boolean {
    return this.#failingSince !== undefined;
  }

  failed(cause: string, outageMs = OUTAGE_MS): void {
    [this.cause, this.attemptFailedAt] = [cause, performance.now()];
    this.#failingSince ??= performance.now();
    if (performance.now() - this.#failingSince >= outageMs) this.#enter("interrupted", `unreachable: ${cause}`);
    this.#probeLater();
  }

  sawQuorum(): void {
    this.#failingSince = undefined;
    this.#enter("connected", "reachable again");
  }

  close(): void {
    this.#closed = true;
    clearTimeout(this.#timer);
  }

  #probeLater(): void {
    if (this.isInDoubt && !this.#closed)
      this.#timer ??= setTimeout(() => void untraced(() => this.#probe()), PROBE_PAUSE_MS).unref();
  }

  async #probe(): Promise<void> {
    const plan = { effect: "read", cleansUp: true, triesOnce: true } as const;
    try {
      if (this.isInDoubt)
        await this.#cluster.call(ClusterService.method.memberList, plan, { timeoutMs: PROBE_MS }, () => ({}));
    } catch (error) {
      // Refused credentials are no outage.
      if (error instanceof QuorateError && error.kind === "fix_request") this.sawQuorum();
    }
    this.#timer = undefined;
    this.#probeLater();
  }

  #enter(state: ClientState, text: string): void {
    if (state === this.state || this.#closed) return;
    this.state = state;
    this.#cluster.warn(`the Quorate cluster is ${text}`);
    this.listeners.call(state);
  }
}
