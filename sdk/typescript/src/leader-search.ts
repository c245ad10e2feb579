// Moves a busy client to the leader, which saves each call two messages between members. Open streams stay where they are.

import type { Connection } from "./connection.js";
import type { Endpoints } from "./endpoints.js";
import { ignore } from "./time.js";

/** A client is busy with this many calls in one period. Others stay spread over the members. */
const BUSY_CALLS = 100;
const BUSY_PERIOD_MS = 10_000;

export class LeaderSearch {
  readonly #endpoints: Endpoints;
  #calls = 0;
  #periodEnd = 0;

  constructor(endpoints: Endpoints) {
    this.#endpoints = endpoints;
  }

  /** Notes a call that has needed the leader. */
  countCall(): void {
    const now = performance.now();
    if (now > this.#periodEnd) [this.#calls, this.#periodEnd] = [0, now + BUSY_PERIOD_MS];
    if (++this.#calls === BUSY_CALLS && this.#endpoints.count > 1) this.#seek().catch(ignore);
  }

  async #seek(): Promise<void> {
    const home = this.#endpoints.pick();
    await home.check();
    if (home.leaderId === 0n || home.leaderId === home.memberId) return;
    const isLeader = (candidate: Connection): Promise<boolean> =>
      candidate.check().then(
        () => candidate.memberId === home.leaderId,
        () => false,
      );
    await this.#endpoints.moveToFirst(home, isLeader);
  }
}
