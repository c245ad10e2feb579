// A watch as an async iterator of transactions.

import { bigintOf, bytesOf, choiceOf, textOf } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import { type Event, Event_Kind, WatchCreate_Scope as Scope } from "./gen/quorate/v1/watch_pb.js";
import { Inbox } from "./inbox.js";
import { endOfPrefix } from "./kv.js";
import { CALL, checkOptions } from "./options.js";
import { type Bytes, type CallOptions, KeyValue } from "./types.js";
import type { Subscription, WatchHub } from "./watch-hub.js";

/** With more unread bytes, the watch is suspended at the member. It resumes when the caller has read them. */
const UNREAD_MAX_BYTES = 8 << 20;
/** The memory of a change, apart from its key and value. */
const CHANGE_BYTES = 512;

const SCOPES = { key: Scope.KEY, children: Scope.CHILDREN, subtree: Scope.SUBTREE, prefix: Scope.RANGE };

/** The options of {@link Client.watch}. */
export interface WatchOptions extends CallOptions {
  /** The key alone (the default), the direct children of a path, a path and all below it, or all keys with a prefix. */
  scope?: "key" | "children" | "subtree" | "prefix" | undefined;
  /** The first revision to deliver. The default is the first change after the watch has started. */
  startRevision?: bigint | undefined;
  /** Fills in {@link Change.previous}. */
  previous?: boolean | undefined;
}

/** The change of one key. */
export interface Change {
  /** Whether the key was written or deleted. */
  readonly kind: "put" | "delete";
  /** The key as text. */
  readonly key: string;
  /** The new version. For a delete, only its key and `modRevision` are set. */
  readonly kv: KeyValue;
  /** With the option `previous`: the version before the change, unless it is compacted. */
  readonly previous: KeyValue | undefined;
  /** The key was deleted because its lease ended. */
  readonly leaseEnded: boolean;
}

/** All watched changes of one transaction. */
export interface Changes {
  /** The revision of the transaction. */
  readonly revision: bigint;
  /** The changes, in their order. */
  readonly changes: readonly Change[];
}

/**
 * Every change of some keys, in order, each once. Made by {@link Client.watch}. It continues while members fail.
 * The iteration throws `COMPACTED` if the next changes no longer exist, which includes a restore of the cluster.
 * Leaving a `for await` loop closes the watch.
 */
export class Watch implements AsyncIterableIterator<Changes, undefined>, Disposable {
  readonly #inbox = new Inbox<[Changes, number]>();
  readonly #subscription: Subscription;
  readonly #disown: () => void;
  #unreadBytes = 0;

  /** @internal */
  private constructor(cluster: Cluster, hub: WatchHub, key: Uint8Array, options: WatchOptions) {
    const request = {
      key,
      scope: choiceOf("scope", options.scope ?? "key", SCOPES),
      end: options.scope === "prefix" ? endOfPrefix(key) : new Uint8Array(),
      startRevision: bigintOf("startRevision", options.startRevision ?? 0n),
      previousValues: Boolean(options.previous),
    };
    this.#subscription = hub.subscribe(request, {
      transaction: (revision, events) => this.#push(revision, events),
      failed: (error) => {
        this.#disown();
        this.#inbox.end(error);
      },
    });
    this.#disown = cluster.own(() => this.close());
  }

  /** @internal */
  static async start(cluster: Cluster, hub: WatchHub, key: Bytes, options: WatchOptions): Promise<Watch> {
    checkOptions("watch", options, { scope: 0, startRevision: 0, previous: 0, ...CALL });
    const watch = new Watch(cluster, hub, bytesOf("the key", key), options);
    await watch.#subscription.started(options, () => watch.close());
    return watch;
  }

  /** Waits for the next transaction. */
  async next(): Promise<IteratorResult<Changes, undefined>> {
    const item = await this.#inbox.next();
    if (item.done) return item;
    const [value, bytes] = item.value;
    this.#unreadBytes -= bytes;
    if (this.#unreadBytes === 0) this.#subscription.resume();
    return { done: false, value };
  }

  /** Closes the watch when a `for await` loop is left. */
  return(): Promise<IteratorResult<Changes, undefined>> {
    this.close();
    return Promise.resolve({ done: true, value: undefined });
  }

  /** Ends the watch, and with it a running loop. */
  close(): void {
    this.#disown();
    this.#subscription.close();
    this.#inbox.end();
  }

  /** The watch is its own iterator, so it has one reader. */
  [Symbol.asyncIterator](): this {
    return this;
  }

  /** Closes the watch at the end of a `using` or `await using` scope. */
  [Symbol.dispose](): void {
    this.close();
  }

  #push(revision: bigint, events: Event[]): void {
    const changes: Change[] = [];
    let bytes = 0;
    for (const { kind, kv, previous, leaseEnded } of events) {
      if (!kv) continue;
      changes.push({
        kind: kind === Event_Kind.DELETE ? "delete" : "put",
        key: textOf(kv.key),
        kv: new KeyValue(kv),
        previous: previous && new KeyValue(previous),
        leaseEnded,
      });
      bytes += CHANGE_BYTES + kv.key.length + kv.value.length + (previous?.value.length ?? 0);
    }
    this.#inbox.push([{ revision, changes }, bytes]);
    this.#unreadBytes += bytes;
    if (this.#unreadBytes > UNREAD_MAX_BYTES) this.#subscription.suspend();
  }
}
