// The instances of a service in memory. The set changes only when the cluster reports a change.

import { fromBinary } from "@bufbuild/protobuf";

import { stringOf, stringsOf } from "./arguments.js";
import { Breaker, lineOfCalls, RetryBudget, type Settle } from "./breaker.js";
import { type Cluster, READ } from "./cluster.js";
import type { Copy } from "./copies.js";
import { encode } from "./encoding.js";
import { QuorateError } from "./errors.js";
import * as wire from "./gen/quorate/v1/discovery_pb.js";
import { Feed } from "./inbox.js";
import { MemberStream } from "./member-stream.js";
import { CALL, checkOptions } from "./options.js";
import { authorityOf } from "./settings.js";
import { deferred } from "./time.js";
import type { CallOptions } from "./types.js";

const WEIGHT_DEFAULT = 100;

/** The options of {@link Client.service}. */
export interface ServiceOptions extends CallOptions {
  /** Only instances with all of these tags. */
  tags?: readonly string[] | undefined;
  /** Only instances of this zone. */
  zone?: string | undefined;
  /** The caller's zone. `pick` leaves it only if all its instances rest or have expired. */
  preferZone?: string | undefined;
}

/** An instance that can take calls. */
export interface Instance {
  /** Unique within the service. */
  readonly id: string;
  /** An IP address or a host name. */
  readonly address: string;
  /** The TCP port. */
  readonly port: number;
  /** `address:port` for a URL. An IPv6 address has brackets. */
  readonly authority: string;
  /** The labels of the instance. */
  readonly tags: readonly string[];
  /** More information from the instance. */
  readonly metadata: Readonly<Record<string, string>>;
  /** Empty without a zone. */
  readonly zone: string;
  /** The share of the load, relative to the other instances. */
  readonly weight: number;
  /** With `warning`, the instance works but needs attention. */
  readonly health: "passing" | "warning";
  /** Most leases of the service have ended at once. The cluster still lists the instance, because it may be alive. */
  readonly expired: boolean;
}

/** A service in the list of {@link Client.services}. */
export interface ServiceSummary {
  /** The name of the service. */
  readonly name: string;
  /** The number of its instances. */
  readonly instances: number;
  /** The number of those that can take calls. */
  readonly healthy: number;
}

/** The live instances of a service. Made by {@link Client.service}. Without a cluster, it keeps the last set. */
export class Service implements AsyncIterable<readonly Instance[]>, Disposable {
  /** The name of the service. */
  readonly name: string;
  /** @internal */
  readonly budget = new RetryBudget();
  readonly #cluster: Cluster;
  readonly #copy: Copy | undefined;
  /** By id. An instance that moves or registers anew starts without a history. */
  readonly #breakers = new Map<string, Breaker>();
  readonly #preferZone: string | undefined;
  readonly #stream: MemberStream<typeof wire.WatchServiceRequestSchema, typeof wire.WatchServiceResponseSchema>;
  readonly #disown: () => void;
  readonly #loaded = deferred();
  readonly #feed = new Feed(() => this.#instances);
  #instances: readonly Instance[] = [];
  #position = { afterRevision: 0n, clusterId: 0n };
  #following = false;
  #isLoaded = false;
  #error: QuorateError | undefined;

  /** @internal */
  private constructor(cluster: Cluster, name: string, { tags, zone = "", preferZone }: ServiceOptions) {
    this.name = stringOf("the service", name);
    this.#cluster = cluster;
    this.#preferZone = preferZone;
    const request = { service: name, tags: stringsOf("tags", tags), zone: stringOf("zone", zone) };
    this.#copy = cluster.copies?.of("service", name, request.tags.toSorted(), zone);
    const refusals = cluster.refusals(`the service ${name} is stale`);
    this.#stream = new MemberStream(cluster, wire.Discovery.method.watch, {
      opened: () => {
        this.#stream.send({ ...request, ...this.#position });
        this.#stream.expectAnswer();
      },
      received: (change) => {
        refusals.clear();
        this.#received(change);
      },
      broke: (fault, final) => {
        this.#following = false;
        this.#error = fault.toError();
        if (fault.reason === "FUTURE_REVISION" || fault.reason === "COMPACTED") this.#position.afterRevision = 0n;
        else if (this.#isLoaded) refusals.report(this.#error);
        else if (final) this.#loaded.reject(this.#error);
      },
    });
    this.#disown = cluster.own(() => this.close());
  }

  /** @internal */
  static async load(cluster: Cluster, name: string, options: ServiceOptions): Promise<Service> {
    cluster.closing.throwIfAborted();
    checkOptions("service", options, { ...CALL, tags: 0, zone: 0, preferZone: 0 });
    options.signal?.throwIfAborted();
    const service = new Service(cluster, name, options);
    const load = (): Promise<void> => service.#stream.started(service.#loaded.promise, options);
    const restore = (content: Uint8Array, cause: QuorateError): void => {
      service.#apply(fromBinary(wire.WatchServiceResponseSchema, content));
      service.#error = cause;
    };
    try {
      await (service.#copy?.open(load, restore) ?? load());
      return service;
    } catch (error) {
      service.close();
      throw error;
    }
  }

  /** The instances, in the order of their ids. A change makes a new array. */
  get instances(): readonly Instance[] {
    return this.#instances;
  }

  /** Whether a member reports the changes now. If not, `instances` is the last known set. */
  get following(): boolean {
    return this.#following;
  }

  /** The opposite of `following`, under the name that caches use. */
  get stale(): boolean {
    return !this.#following;
  }

  /** Why the service is stale. The client keeps trying. */
  get error(): QuorateError | undefined {
    return this.#error;
  }

  /**
   * Draws an instance by weight. It prefers instances that do not rest, then those that have not expired, and then the
   * preferred zone. Without any instance, it throws the kind `retry`.
   */
  pick(): Instance {
    const choice = this.choose();
    if (!choice) throw this.noInstance();
    return choice.instance;
  }

  /** Lets an instance rest, so that `pick` and HTTP by name avoid it. After the rest, it is picked once as a trial. */
  reportFailure(instance: Instance | string): void {
    this.#breakerOf(instance)?.rest("the program has reported a failure");
  }

  /** Ends the rest or the trial of an instance. Both reports also take its id. */
  reportSuccess(instance: Instance | string): void {
    this.#breakerOf(instance)?.recover();
  }

  /** @internal Starts a request at an instance whose authority is not `excluded`. */
  choose(excluded?: ReadonlySet<string>): { instance: Instance; settle: Settle } | undefined {
    let candidates = this.#instances.filter(({ authority }) => !excluded?.has(authority));
    const prefer = (isBetter: (instance: Instance) => boolean | undefined): void => {
      const better = candidates.filter(isBetter);
      if (better.length > 0) candidates = better;
    };
    prefer(({ id }) => this.#breakers.get(id)?.isAvailable);
    const allRest = !candidates.some(({ id }) => this.#breakers.get(id)?.isAvailable);
    if (!allRest) {
      prefer(({ expired }) => !expired);
      prefer(({ zone, expired }) => zone !== "" && zone === this.#preferZone && !expired);
    }
    let lot = Math.floor(Math.random() * candidates.reduce((sum, { weight }) => sum + weight, 0));
    const instance = candidates.find(({ weight }) => (lot -= weight) < 0);
    const settle = instance && this.#breakers.get(instance.id)?.begin();
    return settle && { instance, settle };
  }

  /** @internal */
  noInstance(): QuorateError {
    const message = `the service ${this.name} has no healthy instance that matches`;
    return new QuorateError(message, { kind: "retry", reason: "INSTANCE_NOT_FOUND" });
  }

  /**
   * Calls `listener` with the current instances, and again after each change. An async listener is awaited, and quick
   * changes become one call. Errors go to the client's `onError`.
   * @returns A function that removes the listener.
   */
  onChange(listener: (instances: readonly Instance[]) => unknown): () => void {
    return this.#feed.listen(this.#cluster, listener);
  }

  /** Stops the updates, listeners and loops. The last set stays readable. */
  close(): void {
    this.#disown();
    this.#stream.close();
    this.#following = false;
    this.#copy?.close();
    this.#feed.end();
  }

  /** Yields the current instances, and then the newest set after each change. */
  [Symbol.asyncIterator](): AsyncIterator<readonly Instance[], undefined> {
    return this.#feed.values();
  }

  /** Closes the service at the end of a `using` or `await using` scope. */
  [Symbol.dispose](): void {
    this.close();
  }

  #breakerOf(instance: Instance | string): Breaker | undefined {
    return this.#breakers.get(typeof instance === "string" ? instance : instance.id);
  }

  #addBreaker({ id, authority }: Instance): void {
    const log = (cause?: string): void => this.#cluster.warn(lineOfCalls(`${this.name}/${id}`, authority, cause));
    this.#breakers.set(id, new Breaker(log));
  }

  #received(change: wire.WatchServiceResponse): void {
    const { revision = 0n, clusterId = 0n } = change.header ?? {};
    this.#cluster.copies?.sawCluster(clusterId);
    if (change.snapshot || revision > this.#position.afterRevision)
      this.#position = { afterRevision: revision, clusterId };
    if (this.#apply(change)) {
      const copy = { header: change.header, snapshot: true };
      this.#copy?.store(() =>
        encode(wire.WatchServiceResponseSchema, { ...copy, changed: this.#instances.map(wireOf) }),
      );
    }
    // The first answer of a stream follows a read barrier.
    if (!this.#following) this.#cluster.reachability.sawQuorum();
    [this.#following, this.#error] = [true, undefined];
    this.#stream.served();
    this.#loaded.resolve();
  }

  /** Returns whether the set has changed. */
  #apply(change: wire.WatchServiceResponse): boolean {
    this.#isLoaded = true;
    const kept = change.snapshot ? [] : this.#instances.filter(({ expired }) => change.protected || !expired);
    const byId = new Map(kept.map((instance) => [instance.id, instance]));
    for (const id of change.removed) byId.delete(id);
    for (const instance of change.changed) byId.set(instance.id, instanceOf(instance));
    if (!change.snapshot && change.changed.length === 0 && byId.size === this.#instances.length) return false;
    for (const { id, authority, expired } of this.#instances) {
      const now = byId.get(id);
      if (now?.authority !== authority || (expired && !now.expired)) this.#breakers.delete(id);
    }
    for (const instance of byId.values()) if (!this.#breakers.has(instance.id)) this.#addBreaker(instance);
    this.#instances = Object.freeze([...byId.values()].sort((a, b) => (a.id < b.id ? -1 : 1)));
    this.#feed.changed();
    return true;
  }
}

/** @internal */
export async function listServices(cluster: Cluster, options: CallOptions): Promise<ServiceSummary[]> {
  checkOptions("services", options, CALL);
  const all: ServiceSummary[] = [];
  const request: { cursor: Uint8Array } = { cursor: new Uint8Array() };
  do {
    const page = await cluster.call(wire.Discovery.method.services, READ, options, () => request);
    for (const { name, instances, healthy } of page.services)
      all.push({ name, instances: Number(instances), healthy: Number(healthy) });
    request.cursor = page.nextCursor;
  } while (request.cursor.length > 0);
  return all;
}

function wireOf(instance: Instance) {
  const health = instance.health === "warning" ? wire.Health.WARNING : wire.Health.PASSING;
  return { ...instance, tags: [...instance.tags], health };
}

function instanceOf({ id, address, port, tags, metadata, zone, weight, health, expired }: wire.Instance): Instance {
  return Object.freeze({
    id,
    address,
    port,
    authority: authorityOf({ host: address, port }),
    tags: Object.freeze(tags),
    metadata: Object.freeze(metadata),
    zone,
    weight: weight || WEIGHT_DEFAULT,
    health: health === wire.Health.WARNING ? "warning" : "passing",
    expired,
  });
}
