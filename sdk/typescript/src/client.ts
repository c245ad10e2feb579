// The client: the entry to everything else.

import { type CampaignOptions, Claims, type LockOptions } from "./claim.js";
import { Cache } from "./cache.js";
import { Cluster } from "./cluster.js";
import { Config } from "./config.js";
import { QuorateError } from "./errors.js";
import { Guard, Leadership } from "./guard.js";
import type { NewInstance } from "./instance.js";
import { type EveryOptions, type Job, Jobs, type LeadOptions, type OnceOptions, type SlotWork } from "./jobs.js";
import { Keeper } from "./keeper.js";
import type { Child, CopyOptions, CopyResult, DeleteOptions, DeleteResult, PutOptions, PutResult } from "./kv.js";
import { Kv, type ReadOptions, type Stat, type Txn, type TxnResult } from "./kv.js";
import { grant, type Lease } from "./lease.js";
import { type Leader, Observer, readLeader } from "./observer.js";
import { CALL, checkOptions, optionsAndWork } from "./options.js";
import type { Parser } from "./parser.js";
import { type RegisterOptions, Registration } from "./registration.js";
import { channelOptions } from "./resolver.js";
import { currentScopes } from "./scope.js";
import { listServices, Service, type ServiceOptions, type ServiceSummary } from "./service.js";
import { type ConnectOptions, settingsOf } from "./settings.js";
import { deferred } from "./time.js";
import { outsideTraces } from "./tracing.js";
import type { Bytes, CallOptions, ClientState, KeyValue, WriteOptions } from "./types.js";
import { WatchHub } from "./watch-hub.js";
import { Watch, type WatchOptions } from "./watch.js";

/**
 * Connects to a cluster, and resolves when a member has answered. The `QUORATE_*` variables of the command line are the
 * defaults of the options. One client is enough for a program. With `cacheDir`, it also resolves during an outage.
 */
export async function connect(options: ConnectOptions = {}): Promise<Client> {
  const cluster = new Cluster(settingsOf(options), options);
  try {
    await cluster.reach({ signal: options.signal });
  } catch (error) {
    if (!cluster.copies || !(error instanceof QuorateError) || error.kind !== "retry") {
      await cluster.close();
      throw error;
    }
    cluster.reachability.failed(error.message, 0);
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
  readonly #jobs: Jobs;
  #closed: Promise<void> | undefined;

  /** @internal */
  constructor(cluster: Cluster) {
    this.#cluster = cluster;
    this.#kv = new Kv(cluster);
    this.#keeper = new Keeper(cluster);
    this.#hub = new WatchHub(cluster);
    this.#claims = new Claims(cluster, this.#keeper, this.#hub);
    this.#jobs = new Jobs(cluster, this.#claims);
  }

  /** Whether the cluster is reachable. The client logs each change once. */
  get state(): ClientState {
    return this.#cluster.reachability.state;
  }

  /**
   * Calls `listener` after each change of `state`. Its errors go to `onError`.
   * @returns A function that removes the listener.
   */
  onState(listener: (state: ClientState) => unknown): () => void {
    return this.#cluster.reachability.listeners.add(listener);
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
  async cache(path: string, options: CallOptions = {}): Promise<Cache> {
    checkOptions("cache", options, CALL);
    return Cache.load(this.#cluster, this.#hub, path, options);
  }

  /**
   * Follows a key or a subtree as a value of the caller's type. The keys below `path` are its fields. An invalid change
   * keeps the last valid value. Without any valid value, the call rejects with the kind `fix_request`.
   *
   * @example
   * const pool = await client.config("/config/pool", z.object({ size: z.int().default(10) }));
   */
  config<T>(path: string, parser: Parser<T>, options: CallOptions = {}): Promise<Config<T>> {
    return this.configAs(this.#cluster.reader, path, parser, options);
  }

  /** @internal The conformance suite runs readers of several names on one client. */
  async configAs<T>(reader: string, path: string, parser: Parser<T>, options: CallOptions = {}): Promise<Config<T>> {
    checkOptions("config", options, CALL);
    return Config.load(this.#cluster, this.#hub, { path, reader }, parser, options);
  }

  /** Waits for a lock, in the order of arrival. */
  lock(name: Bytes, options: LockOptions = {}): Promise<Guard> {
    return this.#cluster.track(this.#claims.lock(name, options).then((share) => new Guard(share)));
  }

  /**
   * Runs `work` while it holds a lock, and resolves with its result. Rejects with {@link LockLostError} if the lock was
   * lost meanwhile. If `work` throws another error, that error is passed on.
   */
  withLock<T>(name: Bytes, work: (guard: Guard) => T | Promise<T>): Promise<T>;
  /** The same, with the options of {@link Client.lock}. */
  withLock<T>(name: Bytes, options: LockOptions, work: (guard: Guard) => T | Promise<T>): Promise<T>;
  async withLock<T>(name: Bytes, ...rest: [Work<T>] | [LockOptions, Work<T>]): Promise<T> {
    const [options, work] = optionsAndWork<LockOptions, Work<T>>("withLock", rest);
    const share = await this.#claims.lock(name, options);
    return share.run(() => work(new Guard(share)));
  }

  /** Runs `work` under the lock `name`, unless this slot or a later one has run. Resolves with whether it ran. */
  once(name: string, slot: bigint | number, work: SlotWork): Promise<boolean>;
  /** The same, with options. */
  once(name: string, slot: bigint | number, options: OnceOptions, work: SlotWork): Promise<boolean>;
  async once(name: string, slot: bigint | number, ...rest: [SlotWork] | [OnceOptions, SlotWork]): Promise<boolean> {
    return this.#jobs.once(name, slot, ...optionsAndWork<OnceOptions, SlotWork>("once", rest));
  }

  /**
   * Runs `work` once in the cluster for each period, from the current one on. The slot is the start of the period in
   * Unix milliseconds. Missed slots are not made up. Errors of the work go to `onError`, and the job goes on.
   */
  every(name: string, periodMs: number, work: SlotWork): Job;
  /** The same, with options. */
  every(name: string, periodMs: number, options: EveryOptions, work: SlotWork): Job;
  every(name: string, periodMs: number, ...rest: [SlotWork] | [EveryOptions, SlotWork]): Job {
    return this.#jobs.every(name, periodMs, ...optionsAndWork<EveryOptions, SlotWork>("every", rest));
  }

  /**
   * Runs `work` whenever the caller leads. After a loss, or if the work fails through an outage, it campaigns again.
   * If the work ends for another cause, it resigns, logs a warning, and passes on the outcome. It resolves with
   * `undefined` when it is stopped.
   */
  lead<T>(name: Bytes, value: Bytes, work: LeaderWork<T>): Promise<T | undefined>;
  /** The same, with options. */
  lead<T>(name: Bytes, value: Bytes, options: LeadOptions, work: LeaderWork<T>): Promise<T | undefined>;
  async lead<T>(
    name: Bytes,
    value: Bytes,
    ...rest: [LeaderWork<T>] | [LeadOptions, LeaderWork<T>]
  ): Promise<T | undefined> {
    const [options, work] = optionsAndWork<LeadOptions, LeaderWork<T>>("lead", rest);
    // A leader may work for months, and the trace that has started it would never end.
    return outsideTraces(() => this.#jobs.lead(name, value, options, work));
  }

  /** Waits until the caller leads an election. Other programs can read `value`, for example an address. */
  campaign(name: Bytes, value: Bytes, options: CampaignOptions = {}): Promise<Leadership> {
    return this.#cluster.track(this.#claims.campaign(name, value, options).then((share) => new Leadership(share)));
  }

  /** Reads the leader of an election. Resolves with `undefined` if there is none. */
  leader(name: Bytes, options: CallOptions = {}): Promise<Leader | undefined> {
    return readLeader(this.#cluster, name, options);
  }

  /** Follows the leader of an election. */
  observe(name: Bytes, options: CallOptions = {}): Promise<Observer> {
    return Observer.start(this.#cluster, name, options);
  }

  /**
   * Registers an instance. If another process has the id with the same address and port, this resolves at once and
   * takes over when that one ends. With another address, it waits for the end of that registration's TTL.
   */
  register(instance: NewInstance, options: RegisterOptions = {}): Promise<Registration> {
    return Registration.start(this.#cluster, instance, options);
  }

  /** Loads the healthy instances of a service, and keeps them up to date in memory. */
  service(name: string, options: ServiceOptions = {}): Promise<Service> {
    return Service.load(this.#cluster, name, options);
  }

  /** Lists all services in the order of their names. Each page has the time of one call. */
  services(options: CallOptions = {}): Promise<ServiceSummary[]> {
    return listServices(this.#cluster, options);
  }

  /**
   * The options with which a channel of grpc-js resolves `quorate:///SERVICE?tag=TAG&zone=ZONE` through this client.
   * The instances with a ready connection share the calls by weight.
   *
   * @example
   * const orders = new OrdersClient("quorate:///orders?tag=v2", credentials, client.channelOptions());
   */
  channelOptions(): Record<string, unknown> {
    return channelOptions(this.#cluster);
  }

  /**
   * Removes all registrations, and waits for the longest drain. It aborts the signals of all guards, and waits up to
   * `shutdownWaitMs` for their works. Then it releases locks and leases, and ends all watches and calls. It never
   * rejects. A lock ends with its TTL instead if its work still runs, or if no member answers.
   */
  close(): Promise<void> {
    for (const { hold, skipWait } of currentScopes()) if (hold.cluster === this.#cluster) skipWait();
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
type LeaderWork<T> = (leadership: Leadership) => T | Promise<T>;
