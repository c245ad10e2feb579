// The guards of locks and leaderships. A guard reports a loss, and fences the writes of its holder.

import { bytesOf, textOf } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import { LockLostError } from "./errors.js";
import { Election } from "./gen/quorate/v1/election_pb.js";
import type { LockMode } from "./gen/quorate/v1/lock_pb.js";
import type { DeleteOptions, DeleteResult, PutOptions, PutResult, Txn, TxnResult } from "./kv.js";
import { Kv } from "./kv.js";
import { KEY_DELETED, type Tenure } from "./lease.js";
import { CALL, checkOptions } from "./options.js";
import type { Share } from "./share.js";
import type { Bytes, CallOptions, WriteOptions } from "./types.js";

/** @internal A granted lock or leadership. */
export interface Hold {
  readonly cluster: Cluster;
  readonly tenure: Tenure;
  readonly name: Uint8Array;
  readonly mode: LockMode;
  readonly owner: string;
  /** The `acquire_id` or `campaign_id`. */
  readonly id: bigint;
  readonly key: Uint8Array;
  readonly token: bigint;
}

/** A held lock. Made by {@link Client.lock}. The client renews it until it is released or lost. A loss is final. */
export class Guard implements AsyncDisposable {
  /** The fencing token, which is larger than those of all earlier holders. Send it with each write to other systems. */
  readonly token: bigint;
  /** The key that exists as long as the hold. */
  readonly key: string;
  readonly #share: Share;
  readonly #kv: Kv;

  /** @internal */
  constructor(share: Share) {
    const { cluster, key, token } = share.hold;
    this.token = token;
    this.key = textOf(key);
    this.#share = share;
    this.#kv = new Kv(cluster, { key, token });
  }

  /** Aborts with a {@link LockLostError} when the lock is lost or released, or the client closes. Pass it to the work. */
  get signal(): AbortSignal {
    return this.#share.signal.abortSignal;
  }

  /** Throws {@link LockLostError} after a loss. It reads the clock, so it is right even after a blocked event loop. */
  check(): void {
    this.#share.check();
  }

  /** Like {@link Client.put}, but only while the lock is held. Otherwise it rejects with {@link LockLostError}. */
  put(key: Bytes, value: Bytes, options: PutOptions = {}): Promise<PutResult> {
    return fenced(this.#share, options, () => this.#kv.put(key, value, options));
  }

  /** Like {@link Client.delete}, but only while the lock is held. */
  delete(key: Bytes, options: DeleteOptions = {}): Promise<DeleteResult> {
    return fenced(this.#share, options, () => this.#kv.delete(key, options));
  }

  /** Like {@link Client.txn}, but only while the lock is held. After a loss, neither branch runs. */
  txn(txn: Txn, options: WriteOptions = {}): Promise<TxnResult> {
    return fenced(this.#share, options, () => this.#kv.txn(txn, options));
  }

  /**
   * Releases the lock. Rejects with {@link LockLostError} if it was lost before. After any other error, the lock ends
   * with its TTL. Further calls have the same result.
   */
  release(): Promise<void> {
    return this.#share.release();
  }

  /** Releases the lock at the end of an `await using` scope. Only a loss throws; other errors go to `onError`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#share.leaveScope();
  }
}

/** The guard of a leader. Made by {@link Client.campaign}. Its `token` is the term, and `release` resigns. */
export class Leadership extends Guard {
  readonly #share: Share;

  /** @internal */
  constructor(share: Share) {
    super(share);
    this.#share = share;
  }

  /** Changes the value that observers see. Rejects with {@link LockLostError} if the caller no longer leads. */
  async proclaim(value: Bytes, options: CallOptions = {}): Promise<void> {
    checkOptions("proclaim", options, CALL);
    const { cluster, name, id, token } = this.#share.hold;
    const request = { name, campaignId: id, term: token, value: bytesOf("the value", value) };
    const plan = { effect: "idempotent" } as const;
    await fenced(this.#share, {}, () => cluster.call(Election.method.proclaim, plan, options, () => request));
  }
}

async function fenced<T>(share: Share, { writeId }: WriteOptions, write: () => Promise<T>): Promise<T> {
  // Only the cluster knows whether the first call with this id was applied before the loss.
  if (!writeId) share.checkFence();
  try {
    return await write();
  } catch (error) {
    if (error instanceof LockLostError) share.hold.tenure.kept.lose(KEY_DELETED);
    throw error;
  }
}
