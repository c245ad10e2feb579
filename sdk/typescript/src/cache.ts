// A copy of a subtree in memory, which a watch keeps up to date.

import { fromBinary } from "@bufbuild/protobuf";

import { bigintOf, bytesOf } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import type { Connection } from "./connection.js";
import type { Copy } from "./copies.js";
import { encode } from "./encoding.js";
import { closed, type QuorateError } from "./errors.js";
import { Fault, timedOut } from "./fault.js";
import { type Event, Event_Kind, WatchCreate_Scope as Scope, WatchResponseSchema } from "./gen/quorate/v1/watch_pb.js";
import { Feed } from "./inbox.js";
import { type KeyChange, KeyMap } from "./key-map.js";
import { CALL, checkOptions } from "./options.js";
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
  readonly #keys: KeyMap;
  readonly #clusterId: bigint;

  /** @internal */
  constructor(revision: bigint, generation: number, keys: KeyMap, clusterId: bigint) {
    this.#clusterId = clusterId;
    this.revision = revision;
    this.generation = generation;
    this.#keys = keys;
    Object.freeze(this);
  }

  /** @internal */
  static decode(content: Uint8Array): Tree {
    const { header, events } = fromBinary(WatchResponseSchema, content);
    return new Tree(header?.revision ?? 0n, 1, new KeyMap().with(changesOf(events)), header?.clusterId ?? 0n);
  }

  /** @internal The content of a copy on disk. */
  encode(): Uint8Array {
    const events = Array.from(
      this.#keys.values(),
      ({ keyBytes, value, createRevision, modRevision, version, leaseId }) => ({
        kv: { key: keyBytes, value, createRevision, modRevision, version, leaseId },
      }),
    );
    return encode(WatchResponseSchema, { header: { revision: this.revision, clusterId: this.#clusterId }, events });
  }

  /** @internal The sorted keys that only one of the trees has, or that have different values. */
  differences(other?: Tree): string[] {
    const differs = (key: string): boolean => {
      const [own, others] = [this.get(key), other?.get(key)];
      return own !== others && (!own || !others || Buffer.compare(own.value, others.value) !== 0);
    };
    const both = [...this.#keys.values(), ...(other ? other.#keys.values() : [])];
    return [...new Set(both.map(({ key }) => key))].filter(differs).sort();
  }

  /** @internal */
  withChanges(changes: readonly Event[]): Tree {
    return new Tree(this.revision, this.generation, this.#keys.with(changesOf(changes)), this.#clusterId);
  }

  /** @internal */
  hasClusterOf(other: Tree): boolean {
    return this.#clusterId === other.#clusterId;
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
    const all = this.#keys.values();
    return all.sort((a, b) => Buffer.compare(a.keyBytes, b.keyBytes)).values();
  }
}

/** A path and all keys below it, in memory. Made by {@link Client.cache}. No outage or refusal ends it. */
export class Cache implements AsyncIterable<Tree>, Disposable {
  /** @internal Called for each revision with a change. */
  applied: (() => void) | undefined;
  readonly #cluster: Cluster;
  readonly #copy: Copy | undefined;
  readonly #subscription: Subscription;
  readonly #disown: () => void;
  readonly #feed = new Feed(() => this.tree);
  readonly #ended = new AbortController();
  /** The callers of `waitUntil`. */
  readonly #waiters = new Set<() => void>();
  #keys = new KeyMap();
  #tree: Tree | undefined;
  #revision = 0n;
  #generation = 0;
  /** 0 until the cluster has sent a tree. */
  #clusterId = 0n;
  #error: QuorateError | undefined;

  /** @internal */
  private constructor(
    cluster: Cluster,
    hub: WatchHub,
    path: string,
    copy: Copy | undefined,
    configurationOnly: boolean,
  ) {
    this.#cluster = cluster;
    this.#copy = copy;
    const refusals = cluster.refusals(`the cache of ${path} is stale`);
    this.#subscription = hub.subscribe(
      { scope: Scope.SUBTREE, key: bytesOf("the path", path), snapshot: true, configurationOnly },
      {
        snapshot: (revision, events, clusterId) => {
          cluster.reachability.sawQuorum();
          cluster.copies?.sawCluster(clusterId);
          [this.#keys, this.#clusterId, this.#error] = [new KeyMap(), clusterId, undefined];
          this.#generation++;
          this.#apply(revision, events);
        },
        transaction: (revision, events) => this.#apply(revision, events),
        progress: (revision) => this.#reached(revision),
        retries: () => this.#generation > 0,
        interrupted: (error) => {
          this.#error = error;
          // A program that only reads `tree` would not notice that it is stale.
          if (this.#generation > 0) refusals.report(error);
        },
        resumed: () => {
          this.#error = undefined;
          refusals.clear();
        },
        failed: () => this.close(),
      },
    );
    this.#disown = cluster.own(() => this.close());
  }

  /** @internal The cache of a `configuration` has no keys of locks and jobs, and the caller writes its copy. */
  static async load(
    cluster: Cluster,
    hub: WatchHub,
    path: string,
    options: CallOptions,
    configuration?: { copy: Copy | undefined },
  ): Promise<Cache> {
    options.signal?.throwIfAborted();
    const copy = configuration ? configuration.copy : cluster.copies?.of("cache", path);
    const cache = new Cache(cluster, hub, path, configuration ? undefined : copy, configuration !== undefined);
    const load = (): Promise<void> => cache.#subscription.started(options);
    try {
      await (copy?.open(load, (content, cause) => cache.#restore(Tree.decode(content), cause)) ?? load());
      return cache;
    } catch (error) {
      cache.close();
      throw error;
    }
  }

  /** @internal The connection of the watch, while that is open. */
  get connection(): Connection | undefined {
    return this.#subscription.connection;
  }

  /** The newest tree. */
  get tree(): Tree {
    return (this.#tree ??= new Tree(this.#revision, this.#generation, this.#keys, this.#clusterId));
  }

  /** Whether the cluster may have changes that have not arrived. The cache keeps its tree, and tries again. */
  get stale(): boolean {
    return this.#error !== undefined || this.#ended.signal.aborted;
  }

  /** Why the cache is stale. The client's `onError` also gets a refusal, such as a revoked right. */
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
    checkOptions("waitUntil", options, CALL);
    bigintOf("the revision", revision);
    const timeoutMs = this.#cluster.timeoutOf(options);
    const [reached, timer] = [deferred(), new Timer()];
    // The revision of a copy from disk may belong to another cluster.
    const check = (): void => (this.#revision >= revision && this.#clusterId !== 0n ? reached.resolve() : undefined);
    // The revision may belong to a key outside of the subtree. Then only a progress mark shows it.
    const askAfter = (ms: number): void =>
      timer.set(ms, () => {
        this.#subscription.requestProgress();
        askAfter(Math.min(ms * 2, ASK_MAX_MS));
      });
    const late = (): Error =>
      this.#error ?? timedOut(timeoutMs, new Fault(`the cache is at revision ${this.#revision}`));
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
    this.#disown();
    this.#subscription.close();
    this.#copy?.close();
    this.#feed.end();
    this.#ended.abort(closed("the cache"));
  }

  /** Yields the current tree, and then the newest one after each change. */
  [Symbol.asyncIterator](): AsyncIterator<Tree, undefined> {
    return this.#feed.values();
  }

  /** Closes the cache at the end of a `using` or `await using` scope. */
  [Symbol.dispose](): void {
    this.close();
  }

  #apply(revision: bigint, events: Event[]): void {
    this.#keys = this.#keys.with(changesOf(events));
    this.#reached(revision);
    this.#feed.changed();
    this.#copy?.store(() => this.tree.encode());
    this.applied?.();
  }

  #reached(revision: bigint): void {
    [this.#revision, this.#tree] = [revision, undefined];
    for (const check of this.#waiters) check();
  }

  #restore(tree: Tree, cause: QuorateError): void {
    // The watch has ended, so the copy would never be updated.
    if (this.#ended.signal.aborted) throw cause;
    [this.#tree, this.#revision, this.#generation, this.#error] = [tree, tree.revision, tree.generation, cause];
  }
}

function changesOf(events: readonly Event[]): KeyChange[] {
  const changes: KeyChange[] = [];
  for (const event of events) {
    const kv = event.kv && new KeyValue(event.kv);
    if (kv) changes.push([kv.key, event.kind === Event_Kind.DELETE ? undefined : kv]);
  }
  return changes;
}
