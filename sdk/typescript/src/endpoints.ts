// The choice between the members. A client stays with one endpoint until it fails, and then takes the next one.
// An endpoint that has failed gets a new connection, which may reach another member behind the same name or balancer.

import { Addresses } from "./addresses.js";
import { Connection, type ConnectionContext } from "./connection.js";
import { closed } from "./errors.js";
import { Fault } from "./fault.js";
import type { Address } from "./settings.js";

/** An endpoint that has failed rests for up to this time. Each further failure doubles it. */
const REST_MIN_MS = 200;
const REST_MAX_MS = 5000;
/** A timeout replaces only a connection of this age. Otherwise short deadlines could prevent every handshake. */
const REPLACE_AGE_MS = 1000;
/** A refusal replaces a connection of this age. That limits the handshakes while the whole cluster has no quorum. */
const REPLACE_REFUSED_AGE_MS = 100;
/** The search for the leader avoids an endpoint that has failed this recently. Its status may pass where calls do not. */
const DISTRUST_MS = 600_000;

interface Endpoint {
  readonly addresses: Addresses;
  connection?: Connection;
  failures: number;
  restsUntil: number;
  /** The connections in a row that had the wrong certificate or version. */
  unusable: number;
}

export class Endpoints {
  readonly #context: ConnectionContext;
  /** The first one is in use. */
  readonly #all: Endpoint[];
  /** Also has replaced connections whose calls still run. */
  readonly #connections = new Set<Connection>();
  readonly #endpointOf = new WeakMap<Connection, Endpoint>();
  readonly #countedAsUnusable = new WeakSet<Connection>();
  #closed = false;

  constructor(addresses: readonly Address[], context: ConnectionContext) {
    this.#context = context;
    this.#all = addresses.map((address) => ({
      addresses: new Addresses(address),
      failures: 0,
      restsUntil: 0,
      unusable: 0,
    }));
    this.#rotate(Math.floor(Math.random() * addresses.length));
  }

  get count(): number {
    return this.#all.length;
  }

  /** Whether the client knows of only one member. */
  get isSingle(): boolean {
    return this.#all.length === 1 && !this.#all[0]?.addresses.haveSeveralMembers;
  }

  /** Whether every address has the wrong certificate or version, so that retries are useless. */
  get areUnusable(): boolean {
    return this.#all.every(({ unusable, addresses }) => unusable > 0 && unusable >= addresses.count);
  }

  pick(): Connection {
    const [endpoint] = this.#all;
    if (this.#closed || !endpoint) throw closed();
    return this.#connectionTo(endpoint);
  }

  /** Moves from `home` to the first other endpoint that `isWanted` accepts, unless a failure moves the client meanwhile. */
  async moveToFirst(home: Connection, isWanted: (candidate: Connection) => Promise<boolean>): Promise<void> {
    const isHome = (): boolean => !this.#closed && this.#all[0]?.connection === home;
    for (const endpoint of this.#all.slice(1)) {
      if (!isHome() || (endpoint.restsUntil > 0 && performance.now() < endpoint.restsUntil + DISTRUST_MS)) continue;
      const candidate = this.#connectionTo(endpoint);
      const moves = await isWanted(candidate);
      if (!isHome()) return;
      if (moves) this.#rotate(this.#all.indexOf(endpoint));
      (moves ? home : candidate).retire();
    }
  }

  #connectionTo(endpoint: Endpoint): Connection {
    if (endpoint.connection?.isUsable) return endpoint.connection;
    endpoint.connection?.retire();
    const connection = (endpoint.connection = new Connection(endpoint.addresses, this.#context));
    this.#connections.add(connection);
    this.#endpointOf.set(connection, endpoint);
    void connection.gone.then(() => this.#connections.delete(connection));
    return connection;
  }

  succeeded(connection: Connection): void {
    const endpoint = this.#endpointOf.get(connection);
    if (endpoint) [endpoint.failures, endpoint.restsUntil, endpoint.unusable] = [0, 0, 0];
  }

  failed(connection: Connection, fault: Fault): void {
    const endpoint = this.#endpointOf.get(connection);
    if (!endpoint || !fault.blamesMember) return;
    if (connection.ageMs >= (fault.reason === undefined ? REPLACE_AGE_MS : REPLACE_REFUSED_AGE_MS)) connection.retire();
    if (!fault.unusable) endpoint.unusable = 0;
    else if (!this.#countedAsUnusable.has(connection)) {
      this.#countedAsUnusable.add(connection);
      endpoint.unusable++;
    }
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
