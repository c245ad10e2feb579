// Keeps an instance registered, with one stream to a member.
//
// Invariants:
// - Each stream starts with the whole instance, its last reported health and the same lease. So the instance is never
//   absent while it moves to another member.
// - The client chooses the lease id. If the first answer is lost, the repeated message finds its own lease.
// - Only `Leave` and `Deregister` remove the instance. Both name the lease, so a successor with the same id stays.
// - A standby keeps its lease id, because the member passes the instance to that lease. So it deregisters at its end too.
// - Reports use the stream. `ReportHealth` names no lease, so it would also change such a successor. It only
//   renews TTL checks, after the stream has confirmed the report.
// - The instance has the worse of the program's last report and the last result of its health function.
// - A stream has at most one unanswered message, apart from `Leave`.

import type { MessageInitShape } from "@bufbuild/protobuf";

import { choiceOf, millisecondsOf, randomId, stringOf } from "./arguments.js";
import type { Cluster, Refusals } from "./cluster.js";
import type { Connection } from "./connection.js";
import { encode } from "./encoding.js";
import { closed, invalid, QuorateError } from "./errors.js";
import { type Fault, timedOut } from "./fault.js";
import * as wire from "./gen/quorate/v1/discovery_pb.js";
import { type Health, HealthMonitor, type HealthOptions, NOTE_BYTES_MAX } from "./health.js";
import { Listeners } from "./inbox.js";
import { instanceOf, type NewInstance } from "./instance.js";
import { Kv } from "./kv.js";
import { MemberStream, PATIENCE_MS } from "./member-stream.js";
import { CALL, checkOptions } from "./options.js";
import { isGone, isLoopback, ownAddress } from "./own-address.js";
import { LightSignal } from "./signal.js";
import { type Deferred, deferred, ignore, Instant, pause, Timer, within } from "./time.js";
import type { CallOptions } from "./types.js";

/** The options of {@link Client.register}. The default of `timeoutMs` adds those of a call and of `health` to the TTL. */
export interface RegisterOptions extends CallOptions, HealthOptions {
  /** The instance disappears this long after its program has died, at least 1 000. The default is 15 000. */
  ttlMs?: number | undefined;
  /** Resolves at once in the state `registering`, so that the program can start during an outage. */
  background?: boolean | undefined;
  /** Closing waits this long after the removal, while callers learn of it. The default is 1 000. */
  drainMs?: number | undefined;
}

/**
 * The state of a registration.
 *
 * - `registering`: no member has answered yet, or another process has registered the same id, address and port.
 * - `registered`: the cluster has confirmed the registration.
 * - `interrupted`: no member confirms it now, but callers still see the instance.
 * - `lost`: it was not confirmed within its TTL. The client registers it again as soon as a member answers.
 * - `ended`: the registration is closed.
 */
export type RegistrationState = "registering" | "registered" | "interrupted" | "lost" | "ended";

const TTL_DEFAULT_MS = 15_000;
const DRAIN_DEFAULT_MS = 1000;
const HEALTHS = { passing: wire.Health.PASSING, warning: wire.Health.WARNING, critical: wire.Health.CRITICAL };
const TTL_BESIDE_FUNCTION =
  "a health function and a TTL check cannot be combined; remove the TTL check, " +
  "because the lease and the function's timeout already notice a hung program";

/** A registered instance. Made by {@link Client.register}. The client heals the registration until it is closed. */
export class Registration implements AsyncDisposable {
  readonly #cluster: Cluster;
  readonly #stream: MemberStream<typeof wire.RegisterRequestSchema, typeof wire.RegisterResponseSchema>;
  readonly #instance: ReturnType<typeof instanceOf>;
  readonly #findsAddress: boolean;
  readonly #ttlMs: number;
  readonly #drainMs: number;
  readonly #monitor: HealthMonitor | undefined;
  readonly #disown: () => void;
  readonly #warnings = new Set<string>();
  readonly #registered = deferred();
  readonly #listeners: Listeners<RegistrationState>;
  readonly #refusals: Refusals;
  readonly #heartbeat = new Timer();
  readonly #expiry = new Timer();
  readonly #addressChecks = new LightSignal();
  /** The calls of `report` that wait, and whether the stream has sent each report or a later one. */
  readonly #waiting = new Set<{ stored: Deferred<void>; isSent: boolean }>();
  #leaseId = randomId();
  #ownReport = { health: wire.Health.HEALTH_UNSPECIFIED, healthNote: "" };
  /** The instance has changed since the stream last sent it. */
  #hasChanged = false;
  #sentAt: Instant | undefined;
  #awaitsAnswer = false;
  /** The caller has the handle, so no call can report a refusal. */
  #isReturned = false;
  #rival: "unknown" | "reading" | "equal" = "unknown";
  #state: RegistrationState = "registering";
  #wasConfirmed = false;
  #left: Deferred<void> | undefined;
  #leaving: Promise<void> | undefined;
  #endedAt: number | undefined;
  #closed: Promise<void> | undefined;

  /** @internal */
  private constructor(cluster: Cluster, instance: NewInstance, options: RegisterOptions) {
    this.#cluster = cluster;
    this.#instance = instanceOf(instance);
    this.#findsAddress = this.#instance.address === "";
    this.#ttlMs = millisecondsOf("ttlMs", options.ttlMs ?? TTL_DEFAULT_MS);
    this.#drainMs = millisecondsOf("drainMs", options.drainMs ?? DRAIN_DEFAULT_MS, 0);
    this.#listeners = new Listeners(cluster);
    this.#refusals = cluster.refusals(`the registration of ${instance.service}/${instance.id} is refused`);
    // A field of the wrong type must fail here, and not later in the background.
    encode(wire.InstanceSchema, this.#instance);
    if (options.health !== undefined) {
      if (this.#ttlChecks.length > 0) throw invalid(TTL_BESIDE_FUNCTION);
      this.#monitor = new HealthMonitor(cluster, this.#label, options, () => this.#sendChange());
    }
    this.#stream = new MemberStream(cluster, wire.Discovery.method.register, {
      prepare: (connection, signal) => this.#prepare(connection, signal),
      opened: () => this.#sendInstance(),
      received: (answer) => this.#received(answer),
      broke: (fault, final) => this.#broke(fault, final),
    });
    if (this.#findsAddress) void this.#followAddress(this.#addressChecks);
    this.#disown = cluster.ownFirst({ leave: () => this.#leaveOnce(), drainLeftMs: () => this.#drainLeftMs() });
  }

  /** @internal */
  static async start(cluster: Cluster, instance: NewInstance, options: RegisterOptions): Promise<Registration> {
    if (cluster.isLeaving) throw closed();
    const health = { health: 0, healthIntervalMs: 0, healthTimeoutMs: 0 };
    checkOptions("register", options, { ...CALL, ttlMs: 0, background: 0, drainMs: 0, ...health });
    options.signal?.throwIfAborted();
    const me = new Registration(cluster, instance, options);
    // After a crash, the earlier registration of the same program keeps the id until its lease ends.
    const timeoutMs = options.timeoutMs ?? cluster.timeoutOf() + me.#ttlMs + (me.#monitor?.timeoutMs ?? 0);
    if (!options.background)
      await me.#stream.started(me.#registered.promise, { ...options, timeoutMs }, () => void me.close());
    me.#isReturned = true;
    return me;
  }

  /** The current state. */
  get state(): RegistrationState {
    return this.#state;
  }

  /** The address of the instance. One that the library finds is missing until a member has answered, and can change. */
  get address(): string | undefined {
    return this.#instance.address || undefined;
  }

  /** Why the registration is interrupted or lost. */
  get error(): QuorateError | undefined {
    return this.#stream.lastFault?.toError();
  }

  /**
   * Calls `listener` after each change of `state`. Its errors go to the client's `onError`.
   * @returns A function that removes the listener.
   */
  onState(listener: (state: RegistrationState) => unknown): () => void {
    return this.#listeners.add(listener);
  }

  /**
   * Reports the health of the instance, with a reason for people, and waits until the cluster has it. After a timeout,
   * the client still delivers the report. It outlasts a new registration, and never changes a successor with this id.
   * It also renews the TTL checks. A worse result of the health function wins.
   */
  async report(health: Health, options: CallOptions & { note?: string | undefined } = {}): Promise<void> {
    checkOptions("report", options, { ...CALL, note: 0 });
    if (this.#left) throw closed("the registration");
    options.signal?.throwIfAborted();
    const timeoutMs = this.#cluster.timeoutOf(options);
    const healthNote = stringOf("note", options.note ?? "");
    if (Buffer.byteLength(healthNote) > NOTE_BYTES_MAX) throw invalid(`the note has more than ${NOTE_BYTES_MAX} bytes`);
    this.#ownReport = { health: choiceOf("health", health, HEALTHS), healthNote };
    const [call, deadline] = [{ stored: deferred(), isSent: false }, performance.now() + timeoutMs];
    // A standby has nothing in the cluster. It sends the report when it takes over.
    if (this.#rival === "equal" && this.#state === "registering") return this.#sendChange();
    this.#waiting.add(call);
    this.#sendChange();
    const late = (): Error => timedOut(timeoutMs, this.#stream.lastFault, "unknown");
    try {
      await within(call.stored.promise, [options.signal], timeoutMs, late);
    } catch (cause) {
      if (!options.signal?.aborted || cause !== options.signal.reason) throw cause;
      // The plain reason of an abort would suggest that nothing was written.
      throw new QuorateError("the wait for the report was aborted", {
        kind: "retry_same_id",
        happened: "unknown",
        cause,
      });
    } finally {
      this.#waiting.delete(call);
    }
    await this.#renewChecks({ signal: options.signal, timeoutMs: Math.max(1, deadline - performance.now()) });
  }

  /**
   * Removes the instance, and then waits for `drainMs`. Keep serving until this resolves. After an error, the instance
   * disappears with its TTL.
   */
  close(): Promise<void> {
    const drain = async (): Promise<void> => {
      if (this.#drainLeftMs() > 0) await pause(this.#drainLeftMs(), this.#cluster.closing);
      this.#disown();
    };
    return (this.#closed ??= this.#cluster.track(this.#leaveOnce().finally(drain)));
  }

  /** Removes the instance at the end of an `await using` scope. An error goes to the client's `onError`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close().catch((error: unknown) => this.#cluster.report(error));
  }

  get #patienceMs(): number {
    return Math.min(this.#ttlMs / 4, PATIENCE_MS);
  }

  get #label(): string {
    return `the instance ${this.#instance.service}/${this.#instance.id}`;
  }

  get #ttlChecks(): string[] {
    return this.#instance.checks.filter(({ kind }) => kind.case === "ttlMs").map(({ id }) => id);
  }

  /** No caller knows an instance that the cluster has never confirmed. */
  #drainLeftMs(): number {
    if (!this.#wasConfirmed) return 0;
    return this.#endedAt === undefined ? this.#drainMs : this.#endedAt + this.#drainMs - performance.now();
  }

  async #prepare(connection: Connection, signal: LightSignal): Promise<void> {
    if (this.#findsAddress) await this.#findAddress(connection, signal);
    await this.#monitor?.first;
  }

  /** A stream over loopback outlasts the host's address. The check runs beside it, so a slow lookup delays no heartbeat. */
  async #followAddress(stopped: LightSignal): Promise<void> {
    const heartbeatMs = this.#ttlMs / 3;
    for (await pause(heartbeatMs, stopped); !stopped.aborted; await pause(heartbeatMs, stopped)) {
      const { connection } = this.#stream;
      // After a failure, such as a lack of sockets, the next round tries again.
      if (connection) await this.#findAddress(connection, stopped).catch(ignore);
    }
  }

  async #findAddress(connection: Connection, signal: LightSignal): Promise<void> {
    const known = this.#instance.address;
    if (known !== "" && !(await isGone(known))) return;
    signal.throwIfAborted();
    const found = await ownAddress(connection, signal);
    // A host never loses loopback. In place of a lost address, it would end the search for good.
    if (found === known || (known !== "" && isLoopback(found))) return;
    this.#instance.address = found;
    this.#sendChange();
  }

  #sendChange(): void {
    this.#hasChanged = true;
    if (this.#stream.isOpen && !this.#awaitsAnswer && !this.#left) this.#sendInstance();
  }

  async #renewChecks(options: CallOptions): Promise<void> {
    const { service, id } = this.#instance;
    for (const check of this.#ttlChecks) {
      const request = { service, id, check, health: wire.Health.PASSING };
      await this.#cluster.call(wire.Discovery.method.reportHealth, { effect: "idempotent" }, options, () => request);
    }
  }

  #sendInstance(): void {
    this.#heartbeat.clear();
    this.#hasChanged = false;
    for (const call of this.#waiting) call.isSent = true;
    const result = this.#monitor?.last;
    const isWorse = result && HEALTHS[result.health] > this.#ownReport.health;
    const report = isWorse ? { health: HEALTHS[result.health], healthNote: result.note } : this.#ownReport;
    const value = {
      instance: { ...this.#instance, ...report },
      ttlMs: BigInt(this.#ttlMs),
      leaseId: this.#leaseId,
      explicitLeave: true,
      standby: true,
      awaitChecks: this.#monitor !== undefined,
    };
    this.#send({ message: { case: "register", value } });
  }

  #send(message: MessageInitShape<typeof wire.RegisterRequestSchema>): void {
    this.#sentAt = new Instant();
    this.#awaitsAnswer = true;
    this.#stream.send(message);
    this.#stream.expectAnswer(this.#patienceMs);
  }

  #received(answer: wire.RegisterResponse): void {
    this.#stream.served();
    this.#cluster.reachability.sawQuorum();
    this.#refusals.clear();
    this.#rival = "unknown";
    this.#leaseId = answer.leaseId;
    this.#awaitsAnswer = false;
    this.#wasConfirmed = true;
    if (this.#left) return;
    for (const warning of answer.warnings) {
      if (!this.#warnings.has(warning)) this.#cluster.warn(`${this.#label} is registered, but ${warning}`);
      this.#warnings.add(warning);
    }
    for (const { stored, isSent } of this.#waiting) if (isSent) stored.resolve();
    const ageMs = this.#sentAt?.elapsedMs() ?? 0;
    this.#expiry.set(this.#ttlMs - ageMs, () => this.#enter("lost"));
    if (this.#hasChanged) this.#sendInstance();
    else this.#heartbeat.set(this.#ttlMs / 3 - ageMs, () => this.#send({ message: { case: "heartbeat", value: {} } }));
    this.#enter("registered");
    this.#registered.resolve();
  }

  #broke(fault: Fault, final: boolean): void {
    this.#heartbeat.clear();
    if (this.#left) {
      this.#stream.close();
      return fault.endedCleanly ? this.#left.resolve() : this.#left.reject(fault);
    }
    if (fault.reason === "LEASE_NOT_FOUND") this.#leaseId = randomId();
    else if (fault.reason === "INSTANCE_EXISTS") void this.#standByIfEqual(fault);
    else if (this.#isReturned) this.#refusals.report(fault.toError());
    else if (final) this.#registered.reject(fault.toError());
    if (this.#state === "registered") this.#enter("interrupted");
  }

  /** The workers of one server share a port. One registers it, and the others keep trying until that one ends. */
  async #standByIfEqual(fault: Fault): Promise<void> {
    if (this.#rival !== "unknown") return;
    this.#rival = "reading";
    const { service, id, address, port } = this.#instance;
    let isEqual = false;
    try {
      const kv = await new Kv(this.#cluster).get(`/services/${service}/${id}`, {});
      const stored = kv && (JSON.parse(kv.text) as Partial<NewInstance>);
      isEqual = stored?.address === address && stored.port === port;
      if (stored && !isEqual && this.#isReturned) this.#refusals.report(fault.toError());
    } catch {
      // The next refusal reads the instance again.
    }
    this.#rival = isEqual ? "equal" : "unknown";
    if (isEqual) this.#registered.resolve();
  }

  #leaveOnce(): Promise<void> {
    return (this.#leaving ??= this.#cluster.track(this.#leave()));
  }

  async #leave(): Promise<void> {
    this.#registered.reject(closed());
    this.#heartbeat.clear();
    this.#expiry.clear();
    this.#addressChecks.abort();
    this.#left = deferred();
    for (const { stored } of this.#waiting) {
      stored.reject(
        new QuorateError("the registration was closed during the report", { kind: "give_up", happened: "unknown" }),
      );
    }
    // A listener of the health function's signal may call `close`, and must already see this one.
    queueMicrotask(() => this.#monitor?.stop());
    try {
      if (!this.#stream.isOpen) this.#left.reject(undefined);
      this.#stream.send({ message: { case: "leave", value: {} } });
      this.#stream.expectAnswer(this.#patienceMs);
      await within(this.#left.promise, [], this.#patienceMs * 2);
    } catch {
      this.#stream.close();
      const request = { service: this.#instance.service, id: this.#instance.id, leaseId: this.#leaseId };
      const plan = { effect: "idempotent", cleansUp: true } as const;
      if (!this.#sentAt) return;
      const deregistered = this.#cluster.call(wire.Discovery.method.deregister, plan, {}, () => request);
      // Another process has the instance, so a failure here is none of this registration.
      await (this.#rival === "unknown" ? deregistered : deregistered.catch(ignore));
    } finally {
      this.#endedAt = performance.now();
      this.#enter("ended");
    }
  }

  #enter(state: RegistrationState): void {
    if (state === this.#state) return;
    this.#state = state;
    this.#listeners.call(state);
  }
}
