// Typed configuration: a cache whose trees pass through the caller's parser.
//
// Invariants:
// - The value comes from a valid candidate while there is one, and otherwise from the last valid tree.
// - A candidate counts as accepted only after the listeners have returned. A refused candidate stays refused.
// - The copy on disk always comes from the last valid tree, and has its cluster id.
// - Messages name keys and never values, which may be secrets.
// - While sealed values are opened, changes wait. Only the newest tree and candidate are judged afterwards.
// - A timer runs only while a stored value does not open, because its key may still arrive in the identity file.

import { stringOf } from "./arguments.js";
import { Cache, Tree } from "./cache.js";
import type { Cluster } from "./cluster.js";
import type { Copy } from "./copies.js";
import { Decoder } from "./decoder.js";
import { invalid, type QuorateError, typeOf } from "./errors.js";
import { Feed, Listeners } from "./inbox.js";
import { checkParser, type Parser } from "./parser.js";
import { type Candidate, Reader, type Verdicts } from "./reader.js";
import { within } from "./time.js";
import type { CallOptions } from "./types.js";
import type { WatchHub } from "./watch-hub.js";

/** Kubernetes may update a Secret after the sealed value has arrived. A try costs one key exchange for each value. */
const REOPEN_MS = 2000;

/** A change of a configuration. */
export interface ConfigChange {
  /** The revision after the change. */
  readonly revision: bigint;
  /** The whole paths of the keys that differ from the last valid state, sorted. */
  readonly keys: readonly string[];
}

/** A change that the parser has refused. */
export interface InvalidChange extends ConfigChange {
  /** Its `cause` comes from the parser, and may show values. It is missing if a sealed value was opened. */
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

interface Valid<T> {
  readonly value: T;
  readonly tree: Tree;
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
  readonly #decoder: Decoder<T>;
  readonly #copy: Copy | undefined;
  readonly #feed = new Feed(() => this.#published);
  readonly #listeners = new Set<symbol>();
  readonly #reader: Reader;
  readonly #onInvalid: Listeners<InvalidChange>;
  readonly #disown: () => void;
  #valid: Valid<T>;
  /** The last tree that the parser has seen. */
  #seen: Tree;
  #invalid: InvalidChange | undefined;
  /** What the reader reports about `#invalid`. */
  #fault = "";
  /** The stored keys are invalid because a value has not opened. */
  #mayOpenLater = false;
  #reopening: NodeJS.Timeout | undefined;
  /** The newest tree that was valid. Unlike `#valid`, it also moves with a write of equal values. */
  #lastAccepted: Tree;
  /** The candidate of the reader. It may wait for its sealed values before it is judged. */
  #offered: Candidate | undefined;
  #candidate: JudgedCandidate<T> | undefined;
  #isOpening = false;
  #isClosed = false;
  /** The last refusal. It outlasts its candidate, which may expire and return. */
  #refusal: { id: bigint; fault: string } | undefined;

  /** @internal */
  private constructor(
    cluster: Cluster,
    cache: Cache,
    source: Source,
    decoder: Decoder<T>,
    copy: Copy | undefined,
    valid: Valid<T>,
  ) {
    this.#cluster = cluster;
    this.#cache = cache;
    this.#path = source.path;
    this.#decoder = decoder;
    this.#copy = copy;
    this.#onInvalid = new Listeners(cluster);
    this.#valid = valid;
    this.#seen = this.#lastAccepted = this.#valid.tree;
    this.#reader = new Reader(cluster, source.path, source.reader, {
      connection: () => cache.connection,
      verdicts: () => this.#verdicts(),
      offered: (candidate) => {
        this.#offered = candidate;
        this.#advance();
      },
    });
    cache.applied = () => {
      this.#advance();
      this.#reader.report();
    };
    this.#advance();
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
      const decoder = new Decoder(parser, source.path, cluster.sealing);
      const valid = await within(firstValid(cache, source.path, decoder, copy), [options.signal, cluster.closing]);
      const config = new Config(cluster, cache, source, decoder, copy, valid);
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
    this.#isClosed = true;
    clearTimeout(this.#reopening);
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

  /** Judges the newest tree and the candidate, or first opens their sealed values. */
  #advance(): void {
    if (this.#isClosed) return;
    const [{ tree }, offered] = [this.#cache, this.#offered];
    // The end of a candidate must not wait for the identity file.
    if (this.#candidate && this.#candidate.id !== offered?.id) this.#judge(undefined);
    if (this.#isOpening) return;
    const missing = this.#decoder.missing(offered ? [tree, tree.withChanges(offered.changes)] : [tree]);
    if (missing.length > 0) return void this.#open(missing);
    this.#update(tree);
    if (offered) this.#judge(offered);
    this.#decoder.forgetFaults();
    clearTimeout(this.#reopening);
    if (this.#mayOpenLater) this.#reopening = setTimeout(() => this.#advance(), REOPEN_MS).unref();
  }

  async #open(texts: string[]): Promise<void> {
    this.#isOpening = true;
    await this.#decoder.open(texts);
    this.#isOpening = false;
    this.#advance();
    this.#reader.report();
  }

  #update(tree: Tree): void {
    const before = this.#seen;
    this.#seen = tree;
    const isChange = tree.differences(before).length > 0;
    if (isChange || this.#mayOpenLater) this.#parse(tree, isChange);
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

  #parse(tree: Tree, isChange: boolean): void {
    const before = this.#invalid;
    [this.#invalid, this.#mayOpenLater] = [undefined, false];
    const keys = tree.differences(this.#valid.tree);
    if (keys.length === 0) return;
    const parsed = this.#decoder.parse(tree);
    if ("value" in parsed) {
      this.#valid = { value: parsed.value, tree };
      this.#copy?.store(() => tree.encode());
      return this.#feed.changed();
    }
    this.#mayOpenLater = parsed.mayOpenLater ?? false;
    if (!isChange && parsed.why === this.#fault) return void (this.#invalid = before);
    const message = `invalid configuration at ${this.#path}, so the last valid one stays; ${advice(keys, parsed.why)}`;
    this.#fault = parsed.why ?? faultOf(keys);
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
    const parsed = this.#decoder.parse(tree);
    if ("value" in parsed) return { id, changes, tree, valid: parsed, fault: "", awaited: new Set(this.#listeners) };
    const fault = parsed.why ?? faultOf(tree.differences(this.#valid.tree));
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
      fault: this.#invalid ? this.#fault : "",
      candidateId: this.#candidate && !this.#candidate.awaited?.size ? this.#candidate.id : 0n,
      candidateFault: this.#candidate?.fault ?? "",
    };
  }
}

/** The value of the cluster's tree, or else that of the copy on disk. */
async function firstValid<T>(cache: Cache, path: string, decoder: Decoder<T>, copy?: Copy): Promise<Valid<T>> {
  const { tree, stale } = cache;
  await decoder.openAll([tree]);
  const parsed = decoder.parse(tree);
  if ("value" in parsed) {
    if (!stale) copy?.store(() => tree.encode());
    return { value: parsed.value, tree };
  }
  const content = copy?.read();
  const stored = content && Tree.decode(content);
  if (stored) {
    await decoder.openAll([tree, stored]);
    const earlier = decoder.parse(stored);
    if ("value" in earlier) return { value: earlier.value, tree: stored };
  }
  const keys = parsed.refused.length > 0 ? parsed.refused : tree.differences();
  throw invalid(`invalid configuration at ${path}; ${advice(keys, parsed.why)}`, parsed.cause);
}

function advice(keys: readonly string[], why: string | undefined): string {
  return `check ${keys.join(", ") || "that it exists"}${why === undefined ? "" : `: ${why}`}`;
}

/** The parser's own message may quote values, so a fault names only the changed keys. */
function faultOf(keys: readonly string[]): string {
  return `the parser refuses the configuration; check ${keys.join(", ") || "its keys"}`;
}
