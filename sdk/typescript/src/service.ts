// The instances of a service in memory. The set changes only when the cluster reports a change.

import { stringOf, stringsOf } from "./arguments.js";
import type { Cluster } from "./cluster.js";
import { QuorateError } from "./errors.js";
import * as wire from "./gen/quorate/v1/discovery_pb.js";
import { Feed } from "./inbox.js";
import { MemberStream } from "./member-stream.js";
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
  /** The caller's zone. `pick` leaves it only if it has no instance that has not expired. */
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

/** The live instances of a service. Made by {@link Client.service}. Without a cluster, it keeps the last set. */
export class Service implements AsyncIterable<readonly Instance[]>, Disposable {
  /** The name of the service. */
  readonly name: string;
  readonly #cluster: Cluster;
  readonly #preferZone: string | undefined;
  readonly #stream: MemberStream<typeof wire.WatchServiceRequestSchema, typeof wire.WatchServiceResponseSchema>;
  readonly #disown: () => void;
  readonly #loaded = deferred();
  readonly #feed = new Feed(() => this.#instances);
  #instances: readonly Instance[] = [];
  #position = { afterRevision: 0n, clusterId: 0n };
  #following = false;

  /** @internal */
  private constructor(cluster: Cluster, name: string, { tags, zone = "", preferZone }: ServiceOptions) {
    this.name = stringOf("the service", name);
    this.#cluster = cluster;
    this.#preferZone = preferZone;
    const request = { service: name, tags: stringsOf("tags", tags), zone: stringOf("zone", zone) };
    this.#stream = new MemberStream(cluster, wire.Discovery.method.watch, {
      opened: () => {
        this.#stream.send({ ...request, ...this.#position });
        this.#stream.expectAnswer();
      },
      received: (change) => this.#apply(change),
      broke: (fault, final) => {
        this.#following = false;
        if (fault.reason === "FUTURE_REVISION" || fault.reason === "COMPACTED") this.#position.afterRevision = 0n;
        else if (final) this.#loaded.reject(fault.toError());
      },
    });
    this.#disown = cluster.own(() => this.close());
  }

  /** @internal */
  static async load(cluster: Cluster, name: string, options: ServiceOptions): Promise<Service> {
    cluster.closing.throwIfAborted();
    const service = new Service(cluster, name, options);
    await service.#stream.started(service.#loaded.promise, options, () => service.close());
    return service;
  }

  /** The instances, in the order of their ids. A change makes a new array. */
  get instances(): readonly Instance[] {
    return this.#instances;
  }

  /** Whether a member reports the changes now. If not, `instances` is the last known set. */
  get following(): boolean {
    return this.#following;
  }

  /** Why the service is not following. The client keeps trying. */
  get error(): QuorateError | undefined {
    return this.#stream.lastFault?.toError();
  }

  /** Draws an instance by weight, from the preferred zone if it has a live one. Without any, throws the kind `retry`. */
  pick(): Instance {
    const near = this.#instances.filter(({ zone, expired }) => zone !== "" && zone === this.#preferZone && !expired);
    const candidates = near.length > 0 ? near : this.#instances;
    let lot = Math.floor(Math.random() * candidates.reduce((sum, { weight }) => sum + weight, 0));
    const picked = candidates.find(({ weight }) => (lot -= weight) < 0);
    if (picked) return picked;
    const message = `the service ${this.name} has no healthy instance that matches`;
    throw new QuorateError(message, { kind: "retry", reason: "INSTANCE_NOT_FOUND" });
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

  #apply(change: wire.WatchServiceResponse): void {
    const kept = change.snapshot ? [] : this.#instances.filter(({ expired }) => change.protected || !expired);
    const byId = new Map(kept.map((instance) => [instance.id, instance]));
    for (const id of change.removed) byId.delete(id);
    for (const instance of change.changed) byId.set(instance.id, instanceOf(instance));
    const { revision = 0n, clusterId = 0n } = change.header ?? {};
    if (change.snapshot || revision > this.#position.afterRevision)
      this.#position = { afterRevision: revision, clusterId };
    if (change.snapshot || change.changed.length > 0 || byId.size !== this.#instances.length) {
      this.#instances = Object.freeze([...byId.values()].sort((a, b) => (a.id < b.id ? -1 : 1)));
      this.#feed.changed();
    }
    this.#following = true;
    this.#stream.served();
    this.#loaded.resolve();
  }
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
