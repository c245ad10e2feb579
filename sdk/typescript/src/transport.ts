// A channel of grpc-js with exactly one socket, which the library can destroy at any time.
//
// The stable API of grpc-js gives no access to a socket. So this file uses three hooks that a minor version may change:
// - The methods with `_`, which a subclass of `ChannelCredentials` must have, get the socket. Without them, a handshake
//   that hangs outlasts `close`, and the program never exits. The channel would also reconnect, possibly to a member
//   that was never checked. The socket also has the local address, the count of received bytes and the errors of TLS.
// - An experimental resolver gives the channel one address.
// - That address carries a signal to `net.connect`, which ends a dial that hangs.
//
// package.json therefore allows only one minor version of grpc-js. test/transport.test.ts checks that, and each hook.

import type { Socket } from "node:net";
import { setImmediate } from "node:timers/promises";

import { CallCredentials, ChannelCredentials, type ChannelOptions, Client, experimental } from "@grpc/grpc-js";

import { Fault } from "./fault.js";
import { type Address, authorityOf } from "./settings.js";
import { deferred, ignore } from "./time.js";
import { type Tls, tlsAdvice } from "./tls.js";

const SCHEME = "quorate-member";
const RESOLVE = `${experimental.SUBCHANNEL_ARGS_EXCLUDE_KEY_PREFIX}.${SCHEME}`;

/** The channel options carry the resolver, so that several copies of this library can share one grpc-js. */
experimental.registerResolver(
  SCHEME,
  class {
    readonly updateResolution: () => void;
    readonly destroy: () => void;

    constructor(_: experimental.GrpcUri, listener: experimental.ResolverListener, options: ChannelOptions) {
      const endpoints = experimental.statusOrFromValue([{ addresses: [options[RESOLVE] as Address] }]);
      let isDone = false;
      // A result after `destroy` would make the closed channel connect again and again.
      this.destroy = () => (isDone = true);
      this.updateResolution = () =>
        process.nextTick(() => {
          if (isDone) return;
          isDone = true;
          listener(endpoints, {}, null, "");
        });
    }

    static getDefaultAuthority(target: experimental.GrpcUri): string {
      return target.path;
    }
  },
);

export class Transport extends ChannelCredentials {
  readonly client: Client;
  /** Why the handshake of TLS has failed. */
  tlsFault: Fault | undefined;
  /** This end of the socket, once it is accepted. */
  localAddress = "";
  readonly #address: Address;
  readonly #tls: Tls | undefined;
  readonly #dialing = new AbortController();
  #isDestroyed = false;
  #socket: Socket | undefined;
  #socketClosed = Promise.resolve();

  /** Connects to `ip`. TLS, `:authority` and messages use the name in `address`. */
  constructor(address: Address, ip: string, tls: Tls | undefined) {
    super();
    this.#address = address;
    this.#tls = tls;
    this.client = new Client(`${SCHEME}:///${authorityOf(address)}`, this, {
      [RESOLVE]: { host: ip, port: address.port, signal: this.#dialing.signal },
      "grpc.use_local_subchannel_pool": 1,
      "grpc.enable_channelz": 0,
      "grpc.enable_http_proxy": 0,
      "grpc.enable_retries": 0,
      "grpc.max_receive_message_length": 64 << 20,
      "grpc-node.flow_control_window": 4 << 20,
      "grpc.primary_user_agent": "quorate-typescript/0.7.0",
    });
  }

  /** Whether something has accepted the TCP connection. */
  get wasAccepted(): boolean {
    return this.#socket !== undefined;
  }

  get bytesRead(): number {
    return this.#socket?.bytesRead ?? 0;
  }

  /** Breaks the connection without cancelling its calls. So a member keeps the positions of waiters for a moment. */
  async destroy(): Promise<void> {
    this.#isDestroyed = true;
    this.#socket?.destroy();
    this.client.close();
    // With a signal that has already aborted, `net.connect` reports an error and still opens a socket. grpc-js may be
    // about to call it in this turn.
    if (!this.#socket) await setImmediate();
    this.#dialing.abort();
    return this.#socketClosed;
  }

  override _isSecure(): boolean {
    return this.#tls !== undefined;
  }

  override _equals(other: ChannelCredentials): boolean {
    return other === this;
  }

  override _createSecureConnector(): experimental.SecureConnector {
    return {
      connect: (socket) => this.#connect(socket),
      waitForReady: () =>
        this.#socket || this.#isDestroyed ? Promise.reject(new Error("the connection has ended")) : Promise.resolve(),
      getCallCredentials: () => CallCredentials.createEmpty(),
      destroy: ignore,
    };
  }

  #connect(plain: Socket): Promise<experimental.SecureConnectResult> {
    plain.on("error", ignore);
    if (plain.destroyed || this.#isDestroyed) return Promise.reject(new Error("the connection has ended"));
    this.localAddress = plain.localAddress ?? "";
    const socket = (this.#socket = this.#tls?.secure(plain, this.#address.host) ?? plain);
    this.#socketClosed = new Promise((resolve) => socket.once("close", () => resolve()));
    if (socket === plain) return Promise.resolve({ socket, secure: false });
    const secured = deferred<experimental.SecureConnectResult>();
    socket.once("secureConnect", () => secured.resolve({ socket, secure: true }));
    socket.once("close", () => secured.reject(new Error("the connection ended during the TLS handshake")));
    socket.on("error", (error: Error) => {
      const advice = tlsAdvice(error);
      if (advice) this.tlsFault ??= Fault.unusable(`no TLS connection to ${authorityOf(this.#address)}: ${advice}`);
      secured.reject(error);
    });
    return secured.promise;
  }
}
