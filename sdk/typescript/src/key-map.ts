// An immutable map from keys to their versions. A change copies about √n of its n entries, not all of them.

import type { KeyValue } from "./types.js";

/** A key with its new version. A deleted key has none. */
export type KeyChange = readonly [key: string, kv: KeyValue | undefined];

export class KeyMap {
  readonly size: number;
  /** Successive maps share this one. */
  readonly #base: ReadonlyMap<string, KeyValue>;
  /** The differences from `#base`. */
  readonly #changes: ReadonlyMap<string, KeyValue | undefined>;

  constructor(
    base: ReadonlyMap<string, KeyValue> = new Map(),
    changes: ReadonlyMap<string, KeyValue | undefined> = new Map(),
    size = base.size,
  ) {
    this.#base = base;
    this.#changes = changes;
    this.size = size;
  }

  get(key: string): KeyValue | undefined {
    return this.#changes.has(key) ? this.#changes.get(key) : this.#base.get(key);
  }

  /** In no defined order. */
  values(): KeyValue[] {
    return [...(this.#changes.size === 0 ? this.#base : this.#merged([])).values()];
  }

  with(further: readonly KeyChange[]): KeyMap {
    // At this limit, the copies of the changes cost about as much as the rare copies of the base.
    if ((this.#changes.size + further.length) ** 2 > this.#base.size) return new KeyMap(this.#merged(further));
    const changes = new Map(this.#changes);
    let { size } = this;
    for (const [key, kv] of further) {
      const old = changes.has(key) ? changes.get(key) : this.#base.get(key);
      size += (kv ? 1 : 0) - (old ? 1 : 0);
      changes.set(key, kv);
    }
    return new KeyMap(this.#base, changes, size);
  }

  #merged(further: readonly KeyChange[]): Map<string, KeyValue> {
    const merged = new Map(this.#base);
    for (const changes of [this.#changes, further]) {
      for (const [key, kv] of changes) {
        if (kv) merged.set(key, kv);
        else merged.delete(key);
      }
    }
    return merged;
  }
}
