// The client: the entry to everything else.

import { type CampaignOptions, Claims, type LockOptions } from "./claim.js";
import { Cache } from "./cache.js";
import { Cluster } from "./cluster.js";
import { invalid } from "./errors.js";
import type { Guard, Leadership } from "./guard.js";
import { Keeper } from "./keeper.js";
import type { Child, CopyOptions, CopyResult, DeleteOptions, DeleteResult, PutOptions, PutResult } from "./kv.js";
import { Kv, type ReadOptions, type Stat, type Txn, type TxnResult } from "./kv.js";
import { grant, type Lease } from "./lease.js";
import { type Leader, Observer, readLeader } from "./observer.js";
import { type NewInstance, type RegisterOptions, Registration } from "./registration.js";
import { channelOptions } from "./resolver.js";
import { Service, type ServiceOptions } from "./service.js";
import { type ConnectOptions, settingsOf } from "./settings.js";
import { deferred, ignore } from "./time.js";
import type { Bytes, CallOptions, KeyValue, WriteOptions } from "./types.js";
import { WatchHub } from "./watch-hub.js";
import { Watch, type WatchOptions } from "./watch.js";

/**
 * Connects to a cluster, and resolves when a member has answered. The `QUORATE_*` variables of the command line are the
 * defaults of the options. One client is enough for a program.
 */
export async function connect(options: ConnectOptions = {}): Promise<Client> {
  const cluster = new Cluster(settingsOf(options), options.onError);
  try {
    await cluster.reach({ signal: options.signal });
  } catch (error) {
    await cluster.close();
    throw error;
  }
  return new Client(cluster);
}

/** A client of a cluster. Made by {@link connect}. It retries calls at other members, and applies each write once. */
export class Client implements AsyncDisposable {
  readonly #cluster: Cluster;
  readonly #kv: Kv;
  readonly #keeper: Keeper;
  readonly #hub: WatchHub;
  readonly #claims: Claims;
  #closed: Promise<void> | undefined;

  /** @internal */
  constructor(cluster: Cluster) {
    this.#cluster = cluster;
    this.#kv = new Kv(cluster);
    this.#keeper = new Keeper(cluster);
    this.#hub = new WatchHub(cluster);
    this.#claims = new Claims(cluster, this.#keeper, this.#hub);
  }

  /** Reads a key. Resolves with `undefined` if it does not exist. */
  get(key: Bytes, options: ReadOptions = {}): Promise<KeyValue | undefined> {
    return this.#kv.get(key, options);
  }

  /** Writes a key. Parent directories are created as needed. */
  put(key: Bytes, value: Bytes, options: PutOptions = {}): Promise<PutResult> {
    return this.#kv.put(key, value, options);
  }

  /** Deletes a key, or a path and all keys below it. */
  delete(key: Bytes, options: DeleteOptions = {}): Promise<DeleteResult> {
    return this.#kv.delete(key, options);
  }

  /** Compares keys, and then runs one of two lists of operations, atomically. */
  txn(txn: Txn, options: WriteOptions = {}): Promise<TxnResult> {
    return this.#kv.txn(txn, options);
  }

  /** Yields all keys with a prefix, in byte order, at one revision. Each page has the time of one call. */
  range(prefix: Bytes, options: ReadOptions = {}): AsyncGenerator<KeyValue, undefined> {
    return this.#kv.range(prefix, options);
  }

  /** Yields the direct children of a directory, in byte order, at one revision. `/` is the root. */
  list(path: string, options: ReadOptions = {}): AsyncGenerator<Child, undefined> {
    return this.#kv.list(path, options);
  }

  /** Describes a path without reading its value. */
  stat(path: string, options: CallOptions = {}): Promise<Stat> {
    return this.#kv.stat(path, options);
  }

  /** Copies a path and all keys below it, in one revision. The destination must not exist. */
  copy(from: string, to: string, options: CopyOptions = {}): Promise<CopyResult> {
    return this.#kv.copy(from, to, options);
  }

  /** Like `copy`, but deletes the source in the same revision. The keys lose their leases, unless `keepLeases` is set. */
  move(from: string, to: string, options: CopyOptions = {}): Promise<CopyResult> {
    return this.#kv.move(from, to, options);
  }

  /** Creates a lease, and renews it until it is revoked. It ends `ttlMs` after the program has died, at least 500. */
  lease(ttlMs: number, options: WriteOptions = {}): Promise<Lease> {
    return this.#cluster.track(grant(this.#cluster, this.#keeper, ttlMs, options));
  }

  /** Starts a watch. It delivers every change that is made after the promise has resolved. */
  watch(key: Bytes, options: WatchOptions = {}): Promise<Watch> {
    return Watch.start(this.#cluster, this.#hub, key, options);
  }

  /** Loads a path and all keys below it, and keeps them up to date in memory. */
  cache(path: string, options: CallOptions = {}): Promise<Cache> {
    return Cache.load(this.#cluster, this.#hub, path, options);
  }

  /** Waits for a lock, in the order of arrival. Locks are not re-entrant. */
  lock(name: Bytes, options: LockOptions = {}): Promise<Guard> {
    return this.#cluster.track(this.#claims.lock(name, options));
  }

  /**
   * Runs `work` while it holds a lock, and resolves with its result. Rejects with {@link LockLostError} if the lock was
   * lost meanwhile. If `work` throws another error, that error is passed on.
   */
  withLock<T>(name: Bytes, work: (guard: Guard) => T | Promise<T>): Promise<T>;
  /** The same, with the options of {@link Client.lock}. */
  withLock<T>(name: Bytes, options: LockOptions, work: (guard: Guard) => T | Promise<T>): Promise<T>;
  async withLock<T>(name: Bytes, ...rest: [Work<T>] | [LockOptions, Work<T>]): Promise<T> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    if (typeof work !== "function") throw invalid("the last argument of withLock must be a function");
    const guard = await this.lock(name, options);
    let result: T;
    try {
      result = await work(guard);
    } catch (error) {
      // Node's own functions wrap the reason of a signal in an AbortError.
      const isLoss = guard.signal.aborted && error instanceof Error && error.cause === guard.signal.reason;
      await guard[Symbol.asyncDispose]().catch(ignore);
      throw isLoss ? guard.signal.reason : error;
    }
    await guard[Symbol.asyncDispose]();
    return result;
  }

  /** Waits until the caller leads an election. Other programs can read `value`, for example an address. */
  campaign(name: Bytes, value: Bytes, options: CampaignOptions = {}): Promise<Leadership> {
    return this.#cluster.track(this.#claims.campaign(name, value, options));
  }

  /** Reads the leader of an election. Resolves with `undefined` if there is none. */
  leader(name: Bytes, options: CallOptions = {}): Promise<Leader | undefined> {
    return readLeader(this.#cluster, name, options);
  }

  /** Follows the leader of an election. */
  observe(name: Bytes, options: CallOptions = {}): Promise<Observer> {
    return Observer.start(this.#cluster, name, options);
  }

  /** Registers an instance. If an earlier run of the program still has the id, this waits for the end of its TTL. */
  register(instance: NewInstance, options: RegisterOptions = {}): Promise<Registration> {
    return Registration.start(this.#cluster, instance, options);
  }

  /** Loads the healthy instances of a service, and keeps them up to date in memory. */
  service(name: string, options: ServiceOptions = {}): Promise<Service> {
    return Service.load(this.#cluster, name, options);
  }

  /**
   * The options with which a channel of grpc-js resolves `quorate:///SERVICE?tag=TAG&zone=ZONE` through this client.
   * Calls go to the instances in turn, without weights.
   *
   * @example
   * const orders = new OrdersClient("quorate:///orders?tag=v2", credentials, client.channelOptions());
   */
  channelOptions(): Record<string, unknown> {
    return channelOptions((name, options) => this.service(name, options));
  }

  /**
   * Releases all locks, revokes all leases, removes all registrations, and ends all watches and calls. It never rejects.
   * If no member answers within the time of one call, the leases end with their TTL.
   */
  close(): Promise<void> {
    if (!this.#closed) {
      // A listener of a guard's signal may call `close` again, before the first call has returned.
      const { promise, resolve, reject } = deferred();
      this.#closed = promise;
      this.#cluster.close().then(resolve, reject);
    }
    return this.#closed;
  }

  /** Closes the client at the end of an `await using` scope. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

type Work<T> = (guard: Guard) => T | Promise<T>;
