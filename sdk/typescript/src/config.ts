// Typed configuration: a cache whose trees pass through the caller's parser.
//
// Invariants:
// - The value and the copy on disk always come from the last valid tree. The copy has the cluster id of that tree.
// - Messages name keys and never values, which may be secrets.

import { Cache, Tree } from "./cache.js";
import type { Cluster } from "./cluster.js";
import type { Copy } from "./copies.js";
import { invalid, type QuorateError } from "./errors.js";
import { Feed, Listeners } from "./inbox.js";
import { checkParser, type Parser, parseTree } from "./parser.js";
import type { CallOptions } from "./types.js";
import type { WatchHub } from "./watch-hub.js";

/** A change of a configuration. */
export interface ConfigChange {
  /** The revision after the change. */
  readonly revision: bigint;
  /** The whole paths of the keys that differ from the last valid state, sorted. */
  readonly keys: readonly string[];
}

/** A change that the parser has refused. */
export interface InvalidChange extends ConfigChange {
  /** Its `cause` comes from the parser, and may show values. */
  readonly error: QuorateError;
}

/** The last valid value of a key or subtree. Made by {@link Client.config}. */
export class Config<T> implements Disposable {
  readonly #cluster: Cluster;
  readonly #cache: Cache;
  readonly #path: string;
  readonly #parser: Parser<T>;
  readonly #copy: Copy | undefined;
  readonly #feed = new Feed(() => this.#valid);
  readonly #onInvalid: Listeners<InvalidChange>;
  readonly #disown: () => void;
  #valid: { value: T; tree: Tree };
  /** The last tree that the parser has seen. */
  #seen: Tree;
  #invalid: InvalidChange | undefined;

  /** @internal */
  private constructor(cluster: Cluster, cache: Cache, path: string, parser: Parser<T>, copy: Copy | undefined) {
    this.#cluster = cluster;
    this.#cache = cache;
    this.#path = path;
    this.#parser = parser;
    this.#copy = copy;
    this.#onInvalid = new Listeners(cluster);
    this.#valid = this.#firstValid(cache.tree);
    this.#seen = this.#valid.tree;
    this.#update(cache.tree);
    cache.applied = () => this.#update(cache.tree);
    this.#disown = cluster.own(() => this.close());
  }

  /** @internal */
  static async load<T>(
    cluster: Cluster,
    hub: WatchHub,
    path: string,
    parser: Parser<T>,
    options: CallOptions,
  ): Promise<Config<T>> {
    checkParser(parser);
    const copy = cluster.copies?.of("config", path);
    const cache = await Cache.load(cluster, hub, path, options, copy);
    try {
      const config = new Config(cluster, cache, path, parser, copy);
      await copy?.written;
      return config;
    } catch (error) {
      cache.close();
      throw error;
    }
  }

  /** The last valid value. */
  get value(): T {
    return this.#valid.value;
  }

  /** The revision from which `value` was read. */
  get revision(): bigint {
    return this.#valid.tree.revision;
  }

  /** Whether the cluster may have changes that have not arrived, or `value` is from another cluster. */
  get stale(): boolean {
    return this.#cache.stale || !this.#valid.tree.hasClusterOf(this.#seen);
  }

  /** Why `value` may differ from the cluster's: it is stale, or the stored keys are invalid. */
  get error(): QuorateError | undefined {
    return this.#cache.error ?? this.#invalid?.error;
  }

  /**
   * Calls `listener` with the current value, and again after each valid change. An async listener is awaited, and quick
   * changes become one call with all their keys. Errors go to the client's `onError`.
   * @returns A function that removes the listener.
   */
  onChange(listener: (value: T, change: ConfigChange) => unknown): () => void {
    let last: Tree | undefined;
    return this.#feed.listen(this.#cluster, ({ value, tree }) => {
      const [isFirst, keys] = [!last, tree.differences(last)];
      last = tree;
      return isFirst || keys.length > 0 ? listener(value, { revision: tree.revision, keys }) : undefined;
    });
  }

  /**
   * Calls `listener` once for each invalid change, and at once if the stored keys are invalid now.
   * @returns A function that removes the listener.
   */
  onInvalid(listener: (change: InvalidChange) => unknown): () => void {
    if (this.#invalid) this.#onInvalid.call(this.#invalid, [listener]);
    return this.#onInvalid.add(listener);
  }

  /** Stops the updates and listeners. `value` stays readable. */
  close(): void {
    this.#disown();
    this.#cache.close();
    this.#copy?.close();
    this.#feed.end();
  }

  /** Closes the configuration at the end of a `using` or `await using` scope. */
  [Symbol.dispose](): void {
    this.close();
  }

  #firstValid(tree: Tree): { value: T; tree: Tree } {
    const parsed = parseTree(this.#parser, this.#path, tree);
    if ("value" in parsed) {
      if (!this.#cache.stale) this.#copy?.store(() => tree.encode());
      return { value: parsed.value, tree };
    }
    const content = this.#copy?.read();
    const stored = content && Tree.decode(content);
    const earlier = stored && parseTree(this.#parser, this.#path, stored);
    if (earlier && "value" in earlier) return { value: earlier.value, tree: stored };
    const keys = parsed.refused.length > 0 ? parsed.refused : tree.differences();
    throw invalid(`invalid configuration at ${this.#path}; check ${keys.join(", ") || "that it exists"}`, parsed.cause);
  }

  #update(tree: Tree): void {
    const before = this.#seen;
    this.#seen = tree;
    if (tree.differences(before).length > 0) this.#parse(tree);
    if (tree.hasClusterOf(this.#valid.tree)) return;
    if (!this.#invalid) {
      // The new cluster has the same keys, as after a restore.
      this.#valid = { value: this.value, tree };
      this.#copy?.store(() => tree.encode());
    } else if (!tree.hasClusterOf(before)) {
      this.#cluster.warn(
        `the value of ${this.#path} is from another cluster, and stale until this one has a valid one`,
      );
    }
  }

  #parse(tree: Tree): void {
    this.#invalid = undefined;
    const keys = tree.differences(this.#valid.tree);
    if (keys.length === 0) return;
    const parsed = parseTree(this.#parser, this.#path, tree);
    if ("value" in parsed) {
      this.#valid = { value: parsed.value, tree };
      this.#copy?.store(() => tree.encode());
      return this.#feed.changed();
    }
    const message = `invalid configuration at ${this.#path}, so the last valid one stays; check ${keys.join(", ")}`;
    this.#invalid = { revision: tree.revision, keys, error: invalid(message, parsed.cause) };
    this.#cluster.warn(message);
    this.#onInvalid.call(this.#invalid);
  }
}
