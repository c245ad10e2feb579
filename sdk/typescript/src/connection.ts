// One connection to one member: single attempts of calls and streams. It never retries and never reconnects.
// It uses the first address of its endpoint that accepts TCP.
//
// Invariants:
// - No request is sent before `Admin.Status` has shown that the member knows fences. An older member ignores them.
// - A stream that is silent for 2.5 s breaks the whole connection, so that all its calls move to another member.
//   Bytes that arrive are no silence: on a thin link, one message can take longer. A stream with `failsAlone`
//   ends only itself.

import type { DescMessage, DescMethod, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import { fromBinary } from "@bufbuild/protobuf";
import { type Client, connectivityState, type StatusObject } from "@grpc/grpc-js";

import type { Addresses } from "./addresses.js";
import type { Copies } from "./copies.js";
import { encode, metadataOf, pathOf } from "./encoding.js";
import { withoutStackFrames } from "./errors.js";
import { Fault, withoutNotes } from "./fault.js";
import { Admin, type StatusResponse } from "./gen/quorate/v1/admin_pb.js";
import { Auth } from "./gen/quorate/v1/auth_pb.js";
import { Watch } from "./gen/quorate/v1/watch_pb.js";
import type { Login } from "./login.js";
import { authorityOf } from "./settings.js";
import type { Signal } from "./signal.js";
import { deferred, ignore, onAbort, pause, PROGRESS_BYTES, TIMER_MAX_MS, Watchdog } from "./time.js";
import type { Tls } from "./tls.js";
import { untraced } from "./tracing.js";
import { Transport } from "./transport.js";
import type { WriteIds } from "./write-ids.js";

/** Members send an empty message after each idle second. A stream that misses two of them is silent. */
const IDLE_MS = 1000;
const SILENCE_MS = 2500;
/** An address that has not accepted TCP in this time is skipped, unless it is the last one. */
const CONNECT_MS = 500;
/** A member checks passwords one after the other, so a login may wait long. */
const LOGIN_MS = 10_000;
/** Most calls are answered sooner, and need no stream that shows whether the member is alive. */
const UNMONITORED_MS = 300;
/** Upper bounds for the bytes of HTTP/2 around one message, and around one call. */
const MESSAGE_FRAME_BYTES = 64;
const CALL_FRAME_BYTES = 1024;
/** The header `grpc-timeout` has at most 8 digits. */
const HEADER_MAX_MS = 99_999_999;

export type Method<I extends DescMessage, O extends DescMessage> = DescMethod & { input: I; output: O };

export interface OpenStream<I extends DescMessage> {
  /** `written` is called when the transport has taken the message. After the end of the stream, it may never be. */
  send(message: MessageInitShape<I>, written?: () => void): void;
  /** Resolves when the stream has ended, for any cause. */
  readonly ended: Promise<Fault>;
}

/** What all connections of a client share. */
export interface ConnectionContext {
  readonly tls: Tls | undefined;
  readonly login: Login;
  readonly writeIds: WriteIds;
  readonly copies: Copies | undefined;
}

export class Connection {
  readonly address: string;
  /** The cluster of the member at its last status. */
  clusterId = 0n;
  /** The ids of the member and of its leader at its last status. */
  memberId = 0n;
  leaderId = 0n;
  /** The address that the member announces to clients. It is empty while the member does not know it. */
  announced = "";
  /** Resolves when the socket is closed. */
  readonly gone: Promise<void>;
  readonly #gone = deferred();
  readonly #context: ConnectionContext;
  readonly #addresses: Addresses;
  readonly #destroyed = new AbortController();
  /** Missing until the name is looked up. */
  #transport: Transport | undefined;
  readonly #createdAt = performance.now();
  /** Ends each call in flight. */
  readonly #calls = new Set<(fault: Fault) => void>();
  #smallBytes = 0;
  #checked = false;
  #retired = false;
  #status: Promise<void> | undefined;
  #loggingIn: Promise<string> | undefined;
  /** The slow calls in flight, for which the monitor runs. */
  #slowCalls = 0;
  #monitor: AbortController | undefined;

  constructor(addresses: Addresses, context: ConnectionContext) {
    this.address = authorityOf(addresses.endpoint);
    this.gone = this.#gone.promise;
    this.#context = context;
    this.#addresses = addresses;
  }

  /** Whether new calls may use this connection. */
  get isUsable(): boolean {
    if (this.#retired) return false;
    return !this.#checked || this.#client.getChannel().getConnectivityState(false) === connectivityState.READY;
  }

  get isRetired(): boolean {
    return this.#retired;
  }

  get localAddress(): string {
    return this.#transport?.localAddress ?? "";
  }

  get ageMs(): number {
    return performance.now() - this.#createdAt;
  }

  /** Grows while large messages arrive. Small ones do not count, so that a busy client still notices a stalled call. */
  get bulkBytes(): number {
    return (this.#transport?.bytesRead ?? 0) - this.#smallBytes;
  }

  /** The token for a request, if the request can be sent without `prepare`. */
  preparedToken(): string | undefined {
    return this.#checked ? this.#context.login.token() : undefined;
  }

  /** Reads the member's status. Concurrent callers share the request. */
  check(): Promise<void> {
    return (this.#status ??= untraced(() => this.#check()).finally(() => (this.#status = undefined)));
  }

  /** Checks the member and logs in, and returns the token. Concurrent callers share both requests. */
  async prepare(needsLogIndex = false): Promise<string> {
    if (!this.#checked || needsLogIndex) await this.check();
    const { login } = this.#context;
    const logIn = (): Promise<string> =>
      login
        .logIn((request) =>
          this.unary(Auth.method.login, encode(Auth.method.login.input, request), undefined, LOGIN_MS),
        )
        .finally(() => (this.#loggingIn = undefined));
    return login.token() ?? (this.#loggingIn ??= untraced(logIn));
  }

  /**
   * Rejects with a fault, or with the reason of the signal. Silence ends a call before a long time limit does. With
   * `isRead`, the member must begin its answer in time, and the transfer may then last as long as it makes progress.
   */
  async unary<O extends DescMessage>(
    method: Method<DescMessage, O>,
    request: Buffer,
    token: string | undefined,
    withinMs: number,
    signal?: Signal,
    isRead = false,
  ): Promise<MessageShape<O>> {
    if (this.#broken) throw new Fault(this.#broken.message, { happened: "no" });
    const { promise, resolve, reject } = deferred<MessageShape<O>>();
    const [metadata, patience] = [metadataOf(token), new Watchdog()];
    const countsProgress = isRead && withinMs <= HEADER_MAX_MS;
    if (countsProgress) metadata.set("grpc-timeout", `${Math.max(1, Math.ceil(withinMs))}m`);
    // grpc-js records a stack for each call, which costs a tenth of a read. No error of this library shows it.
    const call = withoutStackFrames(() =>
      this.#client.makeUnaryRequest(
        pathOf(method),
        (bytes: Buffer) => bytes,
        (bytes) => this.#decode(method.output, bytes),
        request,
        metadata,
        countsProgress || withinMs > TIMER_MAX_MS ? {} : { deadline: Date.now() + Math.ceil(withinMs) },
        (error, answer) => (answer ? resolve(answer) : reject(error && this.#faultOf(error, token))),
      ),
    );
    this.#calls.add(reject);
    const cancel = (reason: unknown): void => {
      reject(reason);
      call.cancel();
    };
    if (countsProgress)
      patience.setIdle(
        withinMs,
        () => this.bulkBytes,
        () => cancel(Fault.late(this.address)),
      );
    // grpc-js still sends a call that is cancelled in the turn of its start. A lock would then be granted to no caller.
    const removeHandler = onAbort(signal, () => setImmediate(cancel, signal?.reason));
    const endMonitoring = token !== undefined && withinMs > SILENCE_MS ? this.#monitorIfSlow() : ignore;
    try {
      return await promise;
    } finally {
      patience.clear();
      removeHandler();
      endMonitoring();
      this.#finished(reject);
    }
  }

  /** Opens a stream. `received` gets no idle messages. `signal` cancels the stream, and its reason may be a fault. */
  stream<I extends DescMessage, O extends DescMessage>(
    method: Method<I, O>,
    token: string,
    signal: Signal,
    received: (message: MessageShape<O>) => void,
    failsAlone = false,
  ): OpenStream<I> {
    if (this.#broken) return { send: ignore, ended: Promise.resolve(this.#broken) };
    const metadata = metadataOf(token);
    metadata.set("quorate-idle-ms", String(IDLE_MS));
    const call = this.#client.makeBidiStreamRequest(
      pathOf(method),
      (bytes: Buffer) => bytes,
      (bytes) => this.#decode(method.output, bytes),
      metadata,
    );
    const ended = deferred<Fault>();
    const silence = new Watchdog();
    const listen = (): void =>
      silence.setIdle(
        SILENCE_MS,
        () => this.#transport?.bytesRead ?? 0,
        () => {
          const fault = new Fault(`${this.address} is silent`);
          if (failsAlone) end(fault);
          else this.destroy(fault);
        },
      );
    const end = (fault: Fault): void => {
      if (!this.#calls.has(end)) return;
      silence.clear();
      call.cancel();
      // As in `unary`, the first cancel can come too early.
      setImmediate(() => call.cancel());
      ended.resolve(fault);
      this.#finished(end);
    };
    this.#calls.add(end);
    listen();
    call.on("data", (message: MessageShape<O> & { header?: unknown }) => {
      if (!this.#calls.has(end)) return;
      listen();
      if (message.header !== undefined) received(message);
    });
    call.on("error", ignore);
    call.on("status", (status: StatusObject) => end(this.#faultOf(status, token)));
    const cancel = (): void => end(signal.reason instanceof Fault ? signal.reason : new Fault("the stream is closed"));
    void ended.promise.then(onAbort(signal, cancel));
    const send = (message: MessageInitShape<I>, written?: () => void): void => {
      if (!this.#calls.has(end)) return;
      call.write(encode(method.input, message), written);
      if (method.methodKind === "server_streaming") call.end();
    };
    return { send, ended: ended.promise };
  }

  /** Watches for silence until the returned function is called. */
  monitor(): () => void {
    if (this.#slowCalls++ === 0)
      void untraced(() => this.#monitorMember((this.#monitor = new AbortController()).signal));
    return () => {
      if (--this.#slowCalls === 0) this.#monitor?.abort();
    };
  }

  /** Takes no new calls, and closes the connection after the last one. */
  retire(): void {
    this.#retired = true;
    if (this.#calls.size === 0) this.destroy(new Fault(`the connection to ${this.address} was replaced`));
  }

  /** Closes the connection now. Its calls fail with `fault`. */
  destroy(fault: Fault): void {
    if (this.#broken) return;
    this.#retired = true;
    this.#destroyed.abort(fault);
    Promise.resolve(this.#transport?.destroy()).then(this.#gone.resolve, this.#gone.resolve);
    for (const end of this.#calls) end(fault);
  }

  get #broken(): Fault | undefined {
    return this.#destroyed.signal.reason as Fault | undefined;
  }

  get #client(): Client {
    if (!this.#transport) throw new Error("the connection is used before `prepare`");
    return this.#transport.client;
  }

  #askStatus(): Promise<StatusResponse> {
    return this.unary(Admin.method.status, Buffer.alloc(0), undefined, SILENCE_MS);
  }

  /** Returns the status of the member at the first address that accepts TCP. */
  async #dial(): Promise<StatusResponse> {
    const candidates = await this.#addresses.next(this.#destroyed.signal, SILENCE_MS);
    const skip = new Watchdog();
    let failure: unknown;
    for (const candidate of candidates) {
      this.#destroyed.signal.throwIfAborted();
      this.#addresses.dialed(candidate);
      const transport = new Transport(this.#addresses.endpoint, candidate.address, this.#context.tls);
      this.#transport = transport;
      if (candidate !== candidates.at(-1))
        skip.set(CONNECT_MS, () => transport.wasAccepted || void transport.destroy());
      try {
        return await this.#askStatus();
      } catch (fault) {
        if (transport.wasAccepted) throw fault;
        failure = fault;
        void transport.destroy();
      } finally {
        skip.clear();
      }
    }
    throw failure;
  }

  async #check(): Promise<void> {
    let status: StatusResponse;
    try {
      status = await (this.#checked ? this.#askStatus() : this.#dial());
      if (status.apiLevel < 1) {
        const advice = "it would ignore fences, so upgrade it to 0.3.0 or later";
        throw Fault.unusable(`${this.address} runs Quorate ${status.version}; ${advice}`, "UNIMPLEMENTED");
      }
    } catch (error) {
      const fault = this.#checked ? (error as Fault) : this.#explain(error as Fault);
      if (!this.#checked || fault.unusable) this.destroy(fault);
      throw fault;
    }
    this.#checked = true;
    this.announced = status.member?.clientAddress ?? "";
    [this.memberId, this.leaderId] = [status.header?.memberId ?? 0n, status.leaderId];
    this.clusterId = status.header?.clusterId ?? 0n;
    this.#context.writeIds.sawLogIndex(this.clusterId, status.appliedIndex);
    this.#context.copies?.sawCluster(this.clusterId);
  }

  /** Adds the likely cause to the failure of the first request. */
  #explain(fault: Fault): Fault {
    if (this.#transport?.tlsFault) return this.#transport.tlsFault;
    if (fault.reason === "UNIMPLEMENTED" && !fault.unusable) {
      return Fault.unusable(`${this.address} is not the client port of a Quorate member`, fault.reason);
    }
    if (fault.reason !== undefined) return fault;
    const message = withoutNotes(fault.message);
    if (!this.#transport?.wasAccepted) return new Fault(`${message}; check the endpoint, and that the member runs`);
    const other = this.#context.tls
      ? "does not use TLS, connect without it"
      : "uses TLS, write https:// or set QUORATE_CA";
    return new Fault(`${message}; if the member ${other}`);
  }

  /** Returns a function to call at the end of the call. */
  #monitorIfSlow(): () => void {
    let end = ignore;
    const timer = setTimeout(() => (end = this.monitor()), UNMONITORED_MS);
    return () => {
      clearTimeout(timer);
      end();
    };
  }

  /** A unary call gets no idle messages. So a stream without requests shows that the member is alive. */
  async #monitorMember(stop: AbortSignal): Promise<void> {
    while (!stop.aborted) {
      await this.stream(Watch.method.watch, this.#context.login.token() ?? "", stop, ignore).ended;
      // A member that refuses the stream is alive too, and is asked again.
      await pause(UNMONITORED_MS, stop);
    }
  }

  #decode<O extends DescMessage>(schema: O, bytes: Buffer): MessageShape<O> {
    if (bytes.length < PROGRESS_BYTES) this.#smallBytes += bytes.length + MESSAGE_FRAME_BYTES;
    return fromBinary(schema, bytes);
  }

  #faultOf(status: StatusObject, token: string | undefined): Fault {
    const fault = Fault.ofStatus(status, this.address);
    if (fault.reason === "UNAUTHENTICATED" && token !== undefined) fault.temporary = this.#context.login.refused(token);
    return fault;
  }

  #finished(call: (fault: Fault) => void): void {
    this.#smallBytes += CALL_FRAME_BYTES;
    this.#calls.delete(call);
    if (this.#retired) this.retire();
  }
}
