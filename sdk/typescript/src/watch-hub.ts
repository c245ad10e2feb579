// Runs all watches, caches and guards of a client on shared streams, and resumes them at other members.
//
// Invariants:
// - A subscriber gets whole transactions and whole snapshots, in order, each once.
// - A watch resumes at its first undelivered revision, at a member that has reached every revision seen so far.
// - The position and the cluster id of a watch change together, so that it never resumes in another history.

import type { Cluster } from "./cluster.js";
import type { Connection } from "./connection.js";
import type { QuorateError } from "./errors.js";
import { Fault } from "./fault.js";
import type * as wire from "./gen/quorate/v1/watch_pb.js";
import { Watch, WatchEnd_Reason as End } from "./gen/quorate/v1/watch_pb.js";
import { MemberStream } from "./member-stream.js";
import { deferred, Timer } from "./time.js";
import type { CallOptions } from "./types.js";

/** A member allows 10 000 watches on a stream. The rest is room for those whose cancellation is in flight. */
const WATCHES_MAX = 8000;

export type WatchRequest = Pick<wire.WatchCreate, "scope" | "key"> &
  Partial<
    Pick<wire.WatchCreate, "end" | "startRevision" | "previousValues" | "snapshot" | "clusterId" | "configurationOnly">
  >;

export interface Subscriber {
  /** The subscriber outlasts refusals of the whole stream. */
  readonly persists?: boolean;
  /** Whether the watch is created again after any refusal, instead of failing. */
  retries?(): boolean;
  /** No member serves the watch now. */
  interrupted?(error: QuorateError): void;
  /** A member continues the watch at its position. */
  resumed?(): void;
  transaction(revision: bigint, events: wire.Event[]): void;
  snapshot?(revision: bigint, events: wire.Event[], clusterId: bigint): void;
  progress?(revision: bigint): void;
  failed(error: QuorateError): void;
}

/** While nothing changes, progress marks keep the position of a watch ahead of compactions. */
const PROGRESS_MS = 5000n;
/** The pause after a refusal that only an operator can end. */
const RETRY_MS = 1000;

export class Subscription {
  readonly subscriber: Subscriber;
  readonly #hub: WatchHub;
  readonly #request: WatchRequest;
  readonly #started = deferred();
  readonly #retry = new Timer();
  #lane: Lane | undefined;
  #closed = false;
  /** The first undelivered revision. It is 0 until a member has fixed the start. */
  #next: bigint;
  #seen = 0n;
  #clusterId: bigint;
  /** The events of an incomplete transaction or snapshot. */
  #fragments: wire.Event[] = [];
  #snapshotAt: { revision: bigint; clusterId: bigint } | undefined;

  constructor(hub: WatchHub, request: WatchRequest, subscriber: Subscriber) {
    this.subscriber = subscriber;
    this.#hub = hub;
    this.#request = request;
    this.#next = request.startRevision ?? 0n;
    this.#clusterId = request.clusterId ?? 0n;
    this.resume();
  }

  get connection(): Connection | undefined {
    return this.#lane?.stream.connection;
  }

  /** Waits until a member serves the watch, and has sent the first snapshot. After a failure, it calls `close`. */
  async started(options: CallOptions, close?: () => void): Promise<void> {
    await this.#lane?.stream.started(this.#started.promise, options, close);
  }

  /** Ends the watch at the member, but keeps its position. */
  suspend(): void {
    this.#lane?.remove(this);
    this.#lane = undefined;
  }

  resume(): void {
    if (!this.#closed) this.#lane ??= this.#hub.add(this);
  }

  close(): void {
    this.#closed = true;
    this.#retry.clear();
    this.suspend();
  }

  fail(error: QuorateError): void {
    if (this.subscriber.retries?.()) {
      this.suspend();
      this.subscriber.interrupted?.(error);
      return this.#retry.set(RETRY_MS, () => {
        this.resume();
        this.#lane?.stream.useNewestToken();
      });
    }
    this.close();
    this.#started.reject(error);
    this.subscriber.failed(error);
  }

  requestProgress(): void {
    this.#lane?.stream.send({ request: { case: "progress", value: {} } });
  }

  /** The request for a new stream. The new member sends an incomplete transaction again. */
  create(watchId: bigint): Omit<Partial<wire.WatchCreate>, "$typeName"> {
    [this.#fragments, this.#snapshotAt] = [[], undefined];
    const position = { startRevision: this.#next, minRevision: this.#seen, clusterId: this.#clusterId };
    return { ...this.#request, ...position, watchId, progressIntervalMs: PROGRESS_MS };
  }

  received(message: wire.WatchResponse): void {
    const { revision = 0n, clusterId = 0n } = message.header ?? {};
    if (message.created && !message.end && !this.#request.snapshot) {
      this.#clusterId ||= clusterId;
      this.#next ||= revision + 1n;
      this.#started.resolve();
    }
    if (message.created && !message.end && !message.snapshot && clusterId === this.#clusterId)
      this.subscriber.resumed?.();
    if (clusterId === this.#clusterId && revision > this.#seen) this.#seen = revision;
    if (message.snapshot) [this.#fragments, this.#snapshotAt] = [[], { revision, clusterId }];
    for (const event of message.events) {
      const begun = this.#fragments[0]?.kv?.modRevision;
      if (!this.#snapshotAt && begun !== undefined && begun !== event.kv?.modRevision) this.#deliver();
      // The subscriber may have closed or suspended the watch.
      if (!this.#lane) return;
      this.#fragments.push(event);
    }
    const isWhole = !message.fragment && (message.events.length > 0 || (this.#snapshotAt && !message.end));
    if (isWhole) this.#deliver();
    const isBetweenTransactions = this.#lane && this.#next > 0n && this.#fragments.length === 0 && !this.#snapshotAt;
    if (isBetweenTransactions && message.progressRevision >= this.#next) {
      this.#next = message.progressRevision + 1n;
      this.subscriber.progress?.(message.progressRevision);
    }
  }

  #deliver(): void {
    const [events, snapshot] = [this.#fragments, this.#snapshotAt];
    const revision = snapshot?.revision ?? events[0]?.kv?.modRevision ?? 0n;
    [this.#fragments, this.#snapshotAt, this.#next] = [[], undefined, revision + 1n];
    if (!snapshot) return this.subscriber.transaction(revision, events);
    [this.#clusterId, this.#seen] = [snapshot.clusterId, revision];
    this.subscriber.snapshot?.(revision, events, snapshot.clusterId);
    this.#started.resolve();
  }
}

/** One stream and its watches. */
class Lane {
  readonly stream: MemberStream<typeof wire.WatchRequestSchema, typeof wire.WatchResponseSchema>;
  readonly ids = new Map<Subscription, bigint>();
  readonly #byId = new Map<bigint, Subscription>();
  /** The watches that the member has not yet confirmed. */
  readonly #unconfirmed = new Set<bigint>();
  readonly #emptied: () => void;
  #lastId = 0n;

  constructor(cluster: Cluster, emptied: () => void) {
    this.#emptied = emptied;
    this.stream = new MemberStream(cluster, Watch.method.watch, {
      opened: () => this.#byId.forEach((subscription, id) => this.#create(id, subscription)),
      received: (message) => this.#received(message),
      broke: (fault, final) => {
        this.#unconfirmed.clear();
        const error = fault.toError();
        for (const each of [...this.ids.keys()]) {
          each.subscriber.interrupted?.(error);
          // Running watches wait for a new token file. A cache that is still loading fails as a call does.
          const isRefused = !fault.temporary && each.subscriber.retries?.() === false;
          if ((final || isRefused) && !each.subscriber.persists) each.fail(error);
        }
      },
    });
  }

  /** An id is never used again, so that late messages of a cancelled watch are ignored. */
  add(subscription: Subscription): void {
    const id = ++this.#lastId;
    this.ids.set(subscription, id);
    this.#byId.set(id, subscription);
    if (this.stream.isOpen) this.#create(id, subscription);
  }

  remove(subscription: Subscription): void {
    const watchId = this.ids.get(subscription) ?? 0n;
    this.ids.delete(subscription);
    this.#byId.delete(watchId);
    if (this.ids.size === 0) {
      this.stream.close();
      return this.#emptied();
    }
    this.stream.send({ request: { case: "cancel", value: { watchId } } });
    if (this.#unconfirmed.delete(watchId) && this.#unconfirmed.size === 0) this.stream.served();
  }

  #create(id: bigint, subscription: Subscription): void {
    this.stream.send({ request: { case: "create", value: subscription.create(id) } });
    if (this.#unconfirmed.size === 0) this.stream.expectAnswer();
    this.#unconfirmed.add(id);
  }

  #received(message: wire.WatchResponse): void {
    const subscription = this.#byId.get(message.watchId);
    const fault = message.end && faultOf(message.end);
    if (subscription && fault?.temporary) return this.stream.leaveMember(fault);
    if (this.#unconfirmed.delete(message.watchId) || message.fragment) {
      this.stream.served();
      if (this.#unconfirmed.size > 0) this.stream.expectAnswer();
    }
    if (message.fragment) this.stream.advanced();
    subscription?.received(message);
    if (fault && this.#byId.has(message.watchId)) subscription?.fail(fault.toError());
  }
}

export class WatchHub {
  readonly #cluster: Cluster;
  readonly #lanes = new Set<Lane>();

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  subscribe(request: WatchRequest, subscriber: Subscriber): Subscription {
    this.#cluster.closing.throwIfAborted();
    return new Subscription(this, request, subscriber);
  }

  add(subscription: Subscription): Lane {
    // A member that the client has left may not have its last writes yet, and would deliver them as changes.
    const lane: Lane =
      [...this.#lanes].find((each) => each.ids.size < WATCHES_MAX && !each.stream.connection?.isRetired) ??
      new Lane(this.#cluster, () => this.#lanes.delete(lane));
    this.#lanes.add(lane);
    lane.add(subscription);
    return lane;
  }
}

function faultOf({ reason, message, compactRevision }: wire.WatchEnd): Fault {
  const text = message || `the member has ended the watch: ${End[reason]}`;
  switch (reason) {
    case End.COMPACTED:
      return Fault.refusal(text, "COMPACTED", "fix_request", { compactRevision });
    case End.OTHER_CLUSTER:
      // The remedy is the same as after a compaction: read the current state.
      return Fault.refusal(text, "COMPACTED", "fix_request");
    case End.INVALID:
      return Fault.refusal(text, "INVALID_ARGUMENT", "fix_request");
    case End.PERMISSION_DENIED:
      return Fault.refusal(text, "PERMISSION_DENIED", "fix_request");
    default:
      return Fault.refusal(text, "NO_QUORUM", "retry");
  }
}
