// Reads and follows the leader of an election.

import { bytesOf, textOf } from "./arguments.js";
import { type Cluster, READ } from "./cluster.js";
import type * as wire from "./gen/quorate/v1/election_pb.js";
import { Election } from "./gen/quorate/v1/election_pb.js";
import { Inbox } from "./inbox.js";
import { MemberStream } from "./member-stream.js";
import { CALL, checkOptions } from "./options.js";
import { deferred } from "./time.js";
import type { Bytes, CallOptions } from "./types.js";

/** An observer that is not read keeps this many of the newest leaders. */
const UNREAD_MAX = 1024;

/** The leader of an election. */
export interface Leader {
  /** The fencing token of the leadership. It is larger than those of all earlier leaders. */
  readonly term: bigint;
  /** The value that the leader has proclaimed, for example its address. */
  readonly value: Uint8Array;
  /** The value as UTF-8 text. */
  readonly text: string;
}

/**
 * The current leader and then each change; `undefined` while there is none. Made by {@link Client.observe}.
 * It continues while members fail. Leaving a `for await` loop closes it.
 */
export class Observer implements AsyncIterableIterator<Leader | undefined, undefined>, Disposable {
  readonly #inbox = new Inbox<Leader | undefined>(UNREAD_MAX);
  readonly #started = deferred();
  readonly #stream: MemberStream<typeof wire.ObserveRequestSchema, typeof wire.LeaderResponseSchema>;
  readonly #disown: () => void;
  #last: wire.LeaderResponse | undefined;

  /** @internal */
  private constructor(cluster: Cluster, name: Uint8Array) {
    this.#stream = new MemberStream(cluster, Election.method.observe, {
      opened: ({ clusterId }) => {
        // A member that lags must catch up first. A restored cluster may never reach the old revision.
        const seen = this.#last?.header;
        this.#stream.send({ name, minRevision: seen && [0n, seen.clusterId].includes(clusterId) ? seen.revision : 0n });
        this.#stream.expectAnswer();
      },
      received: (answer) => this.#received(answer),
      broke: (fault, final) => {
        if (final) this.#end(fault.toError());
      },
    });
    this.#disown = cluster.own(() => this.close());
  }

  /** @internal */
  static async start(cluster: Cluster, name: Bytes, options: CallOptions): Promise<Observer> {
    checkOptions("observe", options, CALL);
    cluster.closing.throwIfAborted();
    const observer = new Observer(cluster, bytesOf("the name", name));
    await observer.#stream.started(observer.#started.promise, options, () => observer.close());
    return observer;
  }

  /** Waits for the next leader. */
  next(): Promise<IteratorResult<Leader | undefined, undefined>> {
    return this.#inbox.next();
  }

  /** Closes the observer when a `for await` loop is left. */
  return(): Promise<IteratorResult<Leader | undefined, undefined>> {
    this.close();
    return Promise.resolve({ done: true, value: undefined });
  }

  /** Ends the observation, and with it a running loop. */
  close(): void {
    this.#end();
  }

  /** The observer is its own iterator, so it has one reader. */
  [Symbol.asyncIterator](): this {
    return this;
  }

  /** Closes the observer at the end of a `using` or `await using` scope. */
  [Symbol.dispose](): void {
    this.close();
  }

  #received(answer: wire.LeaderResponse): void {
    const [last, now] = [this.#last, answer.leader];
    const isSame =
      now && last?.leader
        ? now.term === last.leader.term && Buffer.compare(now.value, last.leader.value) === 0
        : now === last?.leader;
    if (!last || !isSame) this.#inbox.push(leaderOf(answer));
    this.#last = answer;
    this.#stream.served();
    this.#started.resolve();
  }

  #end(error?: Error): void {
    this.#disown();
    this.#stream.close();
    this.#inbox.end(error);
    if (error) this.#started.reject(error);
  }
}

/** @internal */
export async function readLeader(cluster: Cluster, name: Bytes, options: CallOptions): Promise<Leader | undefined> {
  checkOptions("leader", options, CALL);
  const request = { name: bytesOf("the name", name) };
  return leaderOf(await cluster.call(Election.method.leader, READ, options, () => request));
}

function leaderOf({ leader }: wire.LeaderResponse): Leader | undefined {
  return leader && { term: leader.term, value: new Uint8Array(leader.value), text: textOf(leader.value) };
}
