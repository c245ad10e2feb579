// Types that several parts of the public API share.

import { textOf } from "./arguments.js";
import type { WriteId } from "./errors.js";
import type * as wire from "./gen/quorate/v1/common_pb.js";

/** A key, a value or a name. A string is sent as UTF-8. */
export type Bytes = string | Uint8Array;

/** A client is `interrupted` after 3 s without a quorum of the cluster, until one answers again. */
export type ClientState = "connected" | "interrupted";

/** The options of every call. */
export interface CallOptions {
  /** Ends the call. For a watch, cache, lease, lock or registration, it ends only the wait for the result. */
  signal?: AbortSignal | undefined;
  /** The time for the call with all its retries. The default is that of the client. */
  timeoutMs?: number | undefined;
}

/** The options of every write. */
export interface WriteOptions extends CallOptions {
  /** Repeats a write whose outcome is unknown. Take it from the error, and leave all other arguments unchanged. */
  writeId?: WriteId | undefined;
}

/** One version of a key. */
export class KeyValue {
  /** The key as text. Use `keyBytes` for a key that is not UTF-8. */
  readonly key: string;
  /** The exact bytes of the key. */
  readonly keyBytes: Uint8Array;
  /** The value. */
  readonly value: Uint8Array;
  /** The revision that created the key. */
  readonly createRevision: bigint;
  /** The revision that wrote the key last. */
  readonly modRevision: bigint;
  /** The number of writes since the key was created, counted from 1. */
  readonly version: bigint;
  /** The lease that owns the key, or 0. */
  readonly leaseId: bigint;

  /** @internal */
  constructor(kv: wire.KeyValue) {
    this.key = textOf(kv.key);
    // The decoder returns views. Without a copy, one cached key would keep its whole message in memory.
    this.keyBytes = new Uint8Array(kv.key);
    this.value = new Uint8Array(kv.value);
    this.createRevision = kv.createRevision;
    this.modRevision = kv.modRevision;
    this.version = kv.version;
    this.leaseId = kv.leaseId;
    Object.freeze(this);
  }

  /** The value as UTF-8 text. */
  get text(): string {
    return textOf(this.value);
  }

  /** The fields for `JSON.stringify`: the value as text, and numbers as decimal strings. */
  toJSON(): Record<string, string> {
    const { key, text: value, createRevision, modRevision, version, leaseId } = this;
    const fields = Object.entries({ key, value, createRevision, modRevision, version, leaseId });
    return Object.fromEntries(fields.map(([name, field]) => [name, String(field)]));
  }
}
