// Write ids, which make it safe to repeat a write.
//
// Invariants:
// - Every attempt carries the log index that the client knew before the first attempt. With a newer index, the cluster
//   could wrongly conclude that it still remembers the write, and apply it twice.
// - A sequence stays unacknowledged while the caller can still repeat its write.

import type { MessageInitShape } from "@bufbuild/protobuf";

import { randomId } from "./arguments.js";
import { invalid, type WriteId } from "./errors.js";
import type { WriteIdSchema } from "./gen/quorate/v1/common_pb.js";
import { Instant } from "./time.js";

/** The cluster remembers ids for a limited part of its log, and refuses those with an index that may be older. */
const FRESH_MS = 10_000;

export type WireId = MessageInitShape<typeof WriteIdSchema>;

export interface IssuedId extends WriteId {
  readonly seenLogIndex: bigint;
}

export class WriteIds {
  readonly #clientId = randomId();
  /** In ascending order, because a set keeps the order of insertion. */
  readonly #unacknowledged = new Set<bigint>();
  readonly #handedOut = new WeakSet<WriteId>();
  readonly #forgotten = new FinalizationRegistry<bigint>((sequence) => this.#unacknowledged.delete(sequence));
  #sequence = 0n;
  #clusterId = 0n;
  #logIndex = 0n;
  #seenAt: Instant | undefined;

  get isStale(): boolean {
    return (this.#seenAt?.elapsedMs() ?? Infinity) > FRESH_MS;
  }

  sawLogIndex(clusterId: bigint, logIndex: bigint): void {
    if (logIndex === 0n) return;
    // A restored cluster counts from the start again.
    if (clusterId !== this.#clusterId || logIndex > this.#logIndex) this.#logIndex = logIndex;
    this.#clusterId = clusterId;
    this.#seenAt = new Instant();
  }

  next(): IssuedId {
    this.#unacknowledged.add(++this.#sequence);
    return { sequence: this.#sequence, seenLogIndex: this.#logIndex };
  }

  wire({ sequence, seenLogIndex }: IssuedId): WireId {
    const [lowest = sequence] = this.#unacknowledged;
    const lowestUnacknowledged = lowest < sequence ? lowest : sequence;
    return { clientId: this.#clientId, sequence, seenLogIndex, lowestUnacknowledged };
  }

  /** The outcome is known. An id that a caller has stays unacknowledged, because the caller may use it again. */
  acknowledge(id: IssuedId): void {
    if (!this.#handedOut.has(id)) this.#unacknowledged.delete(id.sequence);
  }

  /** The id goes to the caller in an error. Its sequence is acknowledged when the garbage collector frees the id. */
  handOut(id: IssuedId): WriteId {
    if (!this.#handedOut.has(id)) this.#forgotten.register(id, id.sequence);
    this.#handedOut.add(id);
    return Object.freeze(id);
  }

  accept(id: WriteId): IssuedId {
    if (!this.#handedOut.has(id)) throw invalid("the writeId is not from an error of this client");
    return id as IssuedId;
  }
}
