// Queues between the library's streams and the async iterators of callers.

import type { Cluster } from "./cluster.js";
import { outsideScopes } from "./scope.js";
import { type Deferred, deferred, ignore, onAbort } from "./time.js";

/** A queue with an end. When it is full, it drops its oldest item. */
export class Inbox<T> {
  readonly #capacity: number;
  readonly #items: T[] = [];
  #changed: Deferred<void> | undefined;
  #ended = false;
  #error: Error | undefined;

  constructor(capacity = Infinity) {
    this.#capacity = capacity;
  }

  push(item: T): void {
    if (this.#ended) return;
    if (this.#items.push(item) > this.#capacity) this.#items.shift();
    this.#wake();
  }

  /** The reader gets the remaining items, and then the error. Without an error, its iteration ends at once. */
  end(error?: Error): void {
    if (!error) this.#items.length = 0;
    if (!this.#ended || !error) this.#error = error;
    this.#ended = true;
    this.#wake();
  }

  async next(): Promise<IteratorResult<T, undefined>> {
    while (this.#items.length === 0 && !this.#ended) await (this.#changed ??= deferred()).promise;
    if (this.#items.length > 0) return { done: false, value: this.#items.shift() as T };
    if (this.#error) throw this.#error;
    return { done: true, value: undefined };
  }

  #wake(): void {
    this.#changed?.resolve();
    this.#changed = undefined;
  }
}

/** Tells any number of readers that a value has changed. A slow reader skips values, and holds no memory. */
export class Feed<T> {
  readonly #current: () => T;
  readonly #readers = new Set<Inbox<void>>();
  #end: { error: Error | undefined } | undefined;

  constructor(current: () => T) {
    this.#current = current;
  }

  changed(): void {
    for (const reader of this.#readers) reader.push();
  }

  end(error?: Error): void {
    this.#end ??= { error };
    for (const reader of this.#readers) reader.end(this.#end.error);
  }

  /** Yields the current value, and then the newest one after each change. */
  async *values(signal?: AbortSignal): AsyncGenerator<T, undefined> {
    const reader = new Inbox<void>(1);
    reader.push();
    if (this.#end) reader.end(this.#end.error);
    this.#readers.add(reader);
    const removeHandler = onAbort(signal, () => reader.end());
    try {
      while (!(await reader.next()).done) yield this.#current();
    } finally {
      removeHandler();
      this.#readers.delete(reader);
    }
  }

  /** Calls `listener` for each of `values`, one call at a time. Returns a function that stops the calls. */
  listen(cluster: Cluster, listener: (value: T) => unknown): () => void {
    const stop = new AbortController();
    const run = async (): Promise<void> => {
      for await (const value of this.values(stop.signal)) {
        try {
          if (!stop.signal.aborted) await listener(value);
        } catch (error) {
          cluster.report(cluster.concealed(error));
        }
      }
    };
    // The owner of the feed reports the error that ends it.
    outsideScopes(run).catch(ignore);
    return () => stop.abort();
  }
}

/** Listeners that get every event. They run outside of the library's stack, and their errors go to `onError`. */
export class Listeners<T> {
  readonly #cluster: Cluster;
  readonly #all = new Set<(event: T) => unknown>();

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  add(listener: (event: T) => unknown): () => void {
    this.#all.add(listener);
    return () => void this.#all.delete(listener);
  }

  call(event: T, listeners: Iterable<(event: T) => unknown> = this.#all): void {
    const report = (error: unknown): void => this.#cluster.report(this.#cluster.concealed(error));
    for (const listener of listeners) outsideScopes(() => Promise.resolve(event).then(listener)).catch(report);
  }
}
