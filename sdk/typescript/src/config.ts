// Typed configuration: a cache whose trees pass through the caller's parser.
//
// Invariants:
// - The value comes from a valid candidate while there is one, and otherwise from the last valid tree.
// - A candidate counts as accepted only after the listeners have returned. A refused candidate stays refused.
// - The copy on disk always comes from the last valid tree, and has its cluster id.
// - Messages name keys and never values, which may be secrets.

import { stringOf } from "./arguments.js";
import { Cache, Tree } from "./cache.js";
import type { Cluster } from "./cluster.js";
import type { Copy } from "./copies.js";
import { invalid, isError, type QuorateError } from "./errors.js";
import { Feed, Listeners } from "./inbox.js";
import { checkParser, type Parser, parseTree } from "./parser.js";
import { type Candidate, Reader, type Verdicts } from "./reader.js";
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

interface JudgedCandidate<T> extends Candidate {
  /** The newest tree with the changes. */
  readonly tree: Tree;
  readonly valid?: { value: T };
  /** Empty if the candidate is valid. */
  readonly fault: string;
  /** The listeners that have not yet returned from their call with the candidate. */
  readonly awaited?: Set<symbol>;
}

interface Source {
  readonly path: string;
  /** The name of the reader. */
  readonly reader: string;
}

/** The last valid value of a key or subtree, without the keys of locks, elections and jobs. Made by {@link Client.config}. */
export class Config<T> implements Disposable {
  readonly #cluster: Cluster;
  readonly #cache: Cache;
  readonly #path: string;
  readonly #parser: Parser<T>;
  readonly #copy: Copy | undefined;
  readonly #feed = new Feed(() => this.#published);
  readonly #listeners = new Set<symbol>();
  readonly #reader: Reader;
  readonly #onInvalid: Listeners<InvalidChange>;
  readonly #disown: () => void;
  #valid: { value: T; tree: Tree };
  /** The last tree that the parser has seen. */
  #seen: Tree;
  #invalid: InvalidChange | undefined;
  /** The newest tree that was valid. Unlike `#valid`, it also moves with a write of equal values. */
  #lastAccepted: Tree;
  #candidate: JudgedCandidate<T> | undefined;
  /** The last refusal. It outlasts its candidate, which may expire and return. */
  #refusal: { id: bigint; fault: string } | undefined;

  /** @internal */
  private constructor(cluster: Cluster, cache: Cache, source: Source, parser: Parser<T>, copy: Copy | undefined) {
    this.#cluster = cluster;
    this.#cache = cache;
    this.#path = source.path;
    this.#parser = parser;
    this.#copy = copy;
    this.#onInvalid = new Listeners(cluster);
    this.#valid = this.#firstValid(cache.tree);
    this.#seen = this.#lastAccepted = this.#valid.tree;
    this.#update(cache.tree);
    this.#reader = new Reader(cluster, source.path, source.reader, {
      connection: () => cache.connection,
      verdicts: () => this.#verdicts(),
      offered: (candidate) => this.#judge(candidate),
    });
    cache.applied = () => {
      this.#update(cache.tree);
      if (this.#candidate) this.#judge(this.#candidate);
      this.#reader.report();
    };
    this.#disown = cluster.own(() => this.close());
    // The client may have closed its handles while the cache was loading.
    if (cluster.closing.aborted) this.close();
  }

  /** @internal */
  static async load<T>(
    cluster: Cluster,
    hub: WatchHub,
    source: Source,
    parser: Parser<T>,
    options: CallOptions,
  ): Promise<Config<T>> {
    checkParser(parser);
    const copy = cluster.copies?.of("config", source.path);
    const cache = await Cache.load(cluster, hub, source.path, options, { copy });
    try {
      const config = new Config(cluster, cache, source, parser, copy);
      await copy?.written;
      return config;
    } catch (error) {
      cache.close();
      throw error;
    }
  }

  /** The last valid value. During a rollout, it may be a candidate. */
  get value(): T {
    return this.#published.value;
  }

  /** Whether `value` is a candidate: a rollout tries it at some readers, and may take it back. */
  get isCandidate(): boolean {
    return this.#candidate?.valid !== undefined;
  }

  /** The revision from which `value` was read. */
  get revision(): bigint {
    return this.#published.tree.revision;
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
   *
   * A rollout waits until the listener has returned from its candidate. An exception or a rejection refuses that candidate.
   * @returns A function that removes the listener.
   */
  onChange(listener: (value: T, change: ConfigChange) => unknown): () => void {
    let last: Tree | undefined;
    const self = Symbol();
    this.#listeners.add(self);
    const stop = this.#feed.listen(this.#cluster, async ({ value, tree, candidate }) => {
      const [isFirst, keys] = [!last, tree.differences(last)];
      last = tree;
      try {
        if (isFirst || keys.length > 0) await listener(value, { revision: tree.revision, keys });
      } catch (error) {
        // A slow call may fail after its values have been replaced, and then says nothing about the candidate.
        if (tree.differences(this.#published.tree).length === 0) this.refuse(`a listener has thrown ${typeOf(error)}`);
        throw error;
      } finally {
        this.#stopAwaiting(self, candidate);
      }
    });
    return () => {
      stop();
      this.#listeners.delete(self);
      this.#stopAwaiting(self, this.#candidate);
    };
  }

  /**
   * Refuses the candidate, also after it was accepted, and so sends its rollout back. The last valid value returns at once,
   * and listeners get it. Without a candidate, this does nothing.
   * @param reason Operators see its first 256 bytes, so it must not quote secrets.
   */
  refuse(reason: string): void {
    const fault = stringOf("the reason", reason) || "the program has given no reason";
    if (!this.#candidate?.valid) return;
    this.#noteRefusal(this.#candidate.id, fault);
    this.#judge(this.#candidate);
    this.#reader.report();
  }

  /**
   * Calls `listener` once for each invalid change, and at once if the stored keys are invalid now.
   * @returns A function that removes the listener.
   */
  onInvalid(listener: (change: InvalidChange) => unknown): () => void {
    if (this.#invalid) this.#onInvalid.call(this.#invalid, [listener]);
    return this.#onInvalid.add(listener);
  }

  /** Stops the updates and listeners. `value` stays readable, and is no candidate any more. */
  close(): void {
    this.#disown();
    this.#reader.close();
    this.#candidate = undefined;
    this.#cache.close();
    this.#copy?.close();
    this.#feed.end();
  }

  /** Closes the configuration at the end of a `using` or `await using` scope. */
  [Symbol.dispose](): void {
    this.close();
  }

  get #published(): { value: T; tree: Tree; candidate?: JudgedCandidate<T> } {
    const candidate = this.#candidate;
    return candidate?.valid ? { value: candidate.valid.value, tree: candidate.tree, candidate } : this.#valid;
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
    if (!this.#invalid) this.#lastAccepted = tree;
    if (tree.hasClusterOf(this.#valid.tree)) return;
    if (!this.#invalid) {
      // The new cluster has the same keys, as after a restore.
      this.#valid = { value: this.#valid.value, tree };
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

  #judge(candidate: Candidate | undefined): void {
    this.#candidate = candidate && this.#judged(candidate);
    // `onChange` compares the keys, so listeners hear nothing if the values are the same.
    this.#feed.changed();
  }

  #judged({ id, changes }: Candidate): JudgedCandidate<T> {
    const [tree, before] = [this.#seen.withChanges(changes), this.#candidate];
    if (this.#refusal?.id === id) return { id, changes, tree, fault: this.#refusal.fault };
    if (before?.id === id && tree.differences(before.tree).length === 0) return { ...before, tree };
    const parsed = parseTree(this.#parser, this.#path, tree);
    if ("value" in parsed) return { id, changes, tree, valid: parsed, fault: "", awaited: new Set(this.#listeners) };
    const fault = faultOf(tree.differences(this.#valid.tree));
    this.#noteRefusal(id, fault);
    return { id, changes, tree, fault };
  }

  #noteRefusal(id: bigint, fault: string): void {
    this.#refusal = { id, fault };
    this.#cluster.warn(`refused candidate for ${this.#path}: ${fault}`);
  }

  #stopAwaiting(listener: symbol, candidate: JudgedCandidate<T> | undefined): void {
    if (candidate?.awaited?.delete(listener) && candidate.awaited.size === 0) this.#reader.report();
  }

  #verdicts(): Verdicts {
    return {
      // The revision of a copy from another cluster means nothing in this one.
      revision: this.#lastAccepted.hasClusterOf(this.#seen) ? this.#lastAccepted.revision : 0n,
      refusedRevision: this.#invalid ? this.#seen.revision : 0n,
      fault: this.#invalid ? faultOf(this.#invalid.keys) : "",
      candidateId: this.#candidate && !this.#candidate.awaited?.size ? this.#candidate.id : 0n,
      candidateFault: this.#candidate?.fault ?? "",
    };
  }
}

/** The message of an error may quote values. Many subclasses keep the `name` "Error". */
function typeOf(error: unknown): string {
  return isError(error) ? error.constructor.name || "Error" : `a value of the type ${typeof error}`;
}

/** The parser's own message may quote values, so a fault names only the changed keys. */
function faultOf(keys: readonly string[]): string {
  return `the parser refuses the configuration; check ${keys.join(", ") || "its keys"}`;
}
