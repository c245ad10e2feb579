// A copy of a subtree in memory, which a watch keeps up to date.

import { bigintOf, bytesOf } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import { closed, type QuorateError } from "./errors.js";
import { Fault, timedOut } from "./fault.js";
import { type Event, Event_Kind, WatchCreate_Scope as Scope } from "./gen/quorate/v1/watch_pb.js";
import { Feed } from "./inbox.js";
import { deferred, Timer, within } from "./time.js";
import { type CallOptions, KeyValue } from "./types.js";
import type { Subscription, WatchHub } from "./watch-hub.js";

/** While a caller waits for a revision, the member is asked for its progress at growing intervals up to this. */
const ASK_MAX_MS = 250;

/** The keys of a subtree at one revision. It never changes. Do not write into the bytes of its values. */
export class Tree implements Iterable<KeyValue> {
  /** The revision that the tree shows. */
  readonly revision: bigint;
  /** Starts at 1, and rises when the cache has read the whole state again, after a compaction or a restore. */
  readonly generation: number;
  readonly #keys: ReadonlyMap<string, KeyValue>;

  /** @internal */
  constructor(revision: bigint, generation: number, keys: ReadonlyMap<string, KeyValue>) {
    this.revision = revision;
    this.generation = generation;
    this.#keys = keys;
    Object.freeze(this);
  }

  /** The number of keys. */
  get size(): number {
    return this.#keys.size;
  }

  /** The key at a whole path such as `/config/pool`, if it exists. */
  get(path: string): KeyValue | undefined {
    return this.#keys.get(path);
  }

  /** The value at a whole path as text, if the key exists. */
  text(path: string): string | undefined {
    return this.get(path)?.text;
  }

  /** All keys, in byte order. */
  [Symbol.iterator](): Iterator<KeyValue> {
    return [...this.#keys.values()].sort((a, b) => Buffer.compare(a.keyBytes, b.keyBytes)).values();
  }
}

/** A path and all keys below it, in memory. Made by {@link Client.cache}. Without a cluster, it keeps the last tree. */
export class Cache implements AsyncIterable<Tree>, Disposable {
  readonly #cluster: Cluster;
  readonly #subscription: Subscription;
  readonly #disown: () => void;
  readonly #feed = new Feed(() => this.tree);
  readonly #ended = new AbortController();
  /** The callers of `waitUntil`. */
  readonly #waiters = new Set<() => void>();
  #keys = new Map<string, KeyValue>();
  /** A tree refers to `#keys`, so the next change must copy the map. */
  #keysAreShared = false;
  #tree: Tree | undefined;
  #revision = 0n;
  #generation = 0;
  #error: QuorateError | undefined;

  /** @internal */
  private constructor(cluster: Cluster, hub: WatchHub, path: string) {
    this.#cluster = cluster;
    this.#subscription = hub.subscribe(
      { scope: Scope.SUBTREE, key: bytesOf("the path", path), snapshot: true },
      {
        snapshot: (revision, events) => {
          this.#keys = new Map();
          this.#generation++;
          this.#apply(revision, events);
        },
        transaction: (revision, events) => this.#apply(revision, events),
        progress: (revision) => this.#reached(revision),
        failed: (error) => {
          // A program that only reads `tree` would not notice that it is stale.
          if (this.#generation > 0) cluster.report(error);
          this.#end((this.#error = error));
        },
      },
    );
    this.#disown = cluster.own(() => this.close());
  }

  /** @internal */
  static async load(cluster: Cluster, hub: WatchHub, path: string, options: CallOptions): Promise<Cache> {
    const cache = new Cache(cluster, hub, path);
    await cache.#subscription.started(options, () => cache.close());
    return cache;
  }

  /** The newest tree. */
  get tree(): Tree {
    this.#keysAreShared = true;
    return (this.#tree ??= new Tree(this.#revision, this.#generation, this.#keys));
  }

  /** Why the cache no longer follows the cluster, for example a revoked right. The client's `onError` gets it too. */
  get error(): QuorateError | undefined {
    return this.#error;
  }

  /**
   * Calls `listener` with the current tree, and again after each change. `reset` says that the cache has read the whole
   * state again. An async listener is awaited, and quick changes become one call. Errors go to the client's `onError`.
   * @returns A function that removes the listener.
   */
  onChange(listener: (tree: Tree, reset: boolean) => unknown): () => void {
    let last = this.#generation;
    return this.#feed.listen(this.#cluster, (tree) => {
      const reset = tree.generation !== last;
      last = tree.generation;
      return listener(tree, reset);
    });
  }

  /** Waits for a tree that shows `revision`, for example that of the caller's own write. */
  async waitUntil(revision: bigint, options: CallOptions = {}): Promise<Tree> {
    bigintOf("the revision", revision);
    const timeoutMs = this.#cluster.timeoutOf(options);
    const [reached, timer] = [deferred(), new Timer()];
    const check = (): void => (this.#revision >= revision ? reached.resolve() : undefined);
    // The revision may belong to a key outside of the subtree. Then only a progress mark shows it.
    const askAfter = (ms: number): void =>
      timer.set(ms, () => {
        this.#subscription.requestProgress();
        askAfter(Math.min(ms * 2, ASK_MAX_MS));
      });
    const late = (): Error => timedOut(timeoutMs, new Fault(`the cache is at revision ${this.#revision}`));
    this.#waiters.add(check);
    askAfter(5);
    check();
    try {
      await within(reached.promise, [options.signal, this.#ended.signal], timeoutMs, late);
      return this.tree;
    } finally {
      timer.clear();
      this.#waiters.delete(check);
    }
  }

  /** Stops the updates, listeners and loops. `tree` stays readable. */
  close(): void {
    this.#end();
  }

  /** Yields the current tree, and then the newest one after each change. Throws if the cache fails. */
  [Symbol.asyncIterator](): AsyncIterator<Tree, undefined> {
    return this.#feed.values();
  }

  /** Closes the cache at the end of a `using` or `await using` scope. */
  [Symbol.dispose](): void {
    this.close();
  }

  #apply(revision: bigint, events: Event[]): void {
    if (this.#keysAreShared) [this.#keys, this.#keysAreShared] = [new Map(this.#keys), false];
    for (const event of events) {
      const kv = event.kv && new KeyValue(event.kv);
      if (kv && event.kind === Event_Kind.DELETE) this.#keys.delete(kv.key);
      else if (kv) this.#keys.set(kv.key, kv);
    }
    this.#reached(revision);
    this.#feed.changed();
  }

  #reached(revision: bigint): void {
    [this.#revision, this.#tree] = [revision, undefined];
    for (const check of this.#waiters) check();
  }

  #end(error?: QuorateError): void {
    this.#disown();
    this.#subscription.close();
    this.#feed.end(error);
    this.#ended.abort(error ?? closed("the cache"));
  }
}
