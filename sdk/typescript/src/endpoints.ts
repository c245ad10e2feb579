// The choice between the members. A client stays with one endpoint until it fails, and then takes the next one.

import { Connection, type ConnectionContext } from "./connection.js";
import { closed } from "./errors.js";
import { Fault } from "./fault.js";
import type { Address } from "./settings.js";

/** An endpoint that has failed rests for up to this time. Each further failure doubles it. */
const REST_MIN_MS = 200;
const REST_MAX_MS = 5000;
/** A timeout replaces only a connection of this age. Otherwise short deadlines could prevent every handshake. */
const REPLACE_AGE_MS = 1000;

interface Endpoint {
  readonly address: Address;
  connection?: Connection;
  failures: number;
  restsUntil: number;
  unusable: boolean;
}

export class Endpoints {
  readonly #context: ConnectionContext;
  /** The first one is in use. */
  readonly #all: Endpoint[];
  /** Also has replaced connections whose calls still run. */
  readonly #connections = new Set<Connection>();
  readonly #endpointOf = new WeakMap<Connection, Endpoint>();
  #closed = false;

  constructor(addresses: readonly Address[], context: ConnectionContext) {
    this.#context = context;
    this.#all = addresses.map((address) => ({ address, failures: 0, restsUntil: 0, unusable: false }));
    this.#rotate(Math.floor(Math.random() * addresses.length));
  }

  get isSingle(): boolean {
    return this.#all.length === 1;
  }

  /** Whether every endpoint has the wrong certificate or version, so that retries are useless. */
  get areUnusable(): boolean {
    return this.#all.every((endpoint) => endpoint.unusable);
  }

  pick(): Connection {
    const [endpoint] = this.#all;
    if (this.#closed || !endpoint) throw closed();
    if (endpoint.connection?.isUsable) return endpoint.connection;
    endpoint.connection?.retire();
    const connection = (endpoint.connection = new Connection(endpoint.address, this.#context));
    this.#connections.add(connection);
    this.#endpointOf.set(connection, endpoint);
    void connection.gone.then(() => this.#connections.delete(connection));
    return connection;
  }

  succeeded(connection: Connection): void {
    const endpoint = this.#endpointOf.get(connection);
    if (endpoint) [endpoint.failures, endpoint.restsUntil, endpoint.unusable] = [0, 0, false];
  }

  failed(connection: Connection, fault: Fault): void {
    const endpoint = this.#endpointOf.get(connection);
    if (!endpoint || !fault.blamesMember) return;
    // The address may lead to several members, as a Service of Kubernetes does. A new connection may reach another.
    if (connection.ageMs >= REPLACE_AGE_MS) connection.retire();
    endpoint.unusable = fault.unusable;
    const now = performance.now();
    // Concurrent calls report the same failure, which counts once.
    if (endpoint.restsUntil <= now) {
      const restMs = Math.min(REST_MIN_MS * 2 ** endpoint.failures++, REST_MAX_MS);
      endpoint.restsUntil = now + restMs * (0.5 + Math.random() / 2);
    }
    if (endpoint !== this.#all[0]) return;
    // If all others rest too, the next one is tried anyway, so that no member is left out.
    const next = this.#all.findIndex((other) => other.restsUntil <= now);
    this.#rotate(Math.max(next, 1));
  }

  async close(): Promise<void> {
    this.#closed = true;
    const connections = [...this.#connections];
    for (const connection of connections) connection.destroy(new Fault("the client is closed"));
    await Promise.all(connections.map((connection) => connection.gone));
  }

  #rotate(count: number): void {
    this.#all.push(...this.#all.splice(0, count));
  }
}
