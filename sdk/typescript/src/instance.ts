// An instance as a program describes it, and its form in a request.

import { countOf, millisecondsOf, stringOf, stringsOf } from "./arguments.js";
import { invalid } from "./errors.js";
import { checkOptions } from "./options.js";

/** An instance of a service, as it registers itself. */
export interface NewInstance {
  /** The name of the service: lower-case letters, digits, `-`, `_` and `.`. */
  service: string;
  /** Unique within the service. */
  id: string;
  /** An IP address or a host name. Without one, or with `0.0.0.0` or `::`, it is that of the route to the cluster. */
  address?: string | undefined;
  /** From 1 to 65 535. */
  port: number;
  /** Labels by which callers can select instances. */
  tags?: readonly string[] | undefined;
  /** More information for callers. */
  metadata?: Readonly<Record<string, string>> | undefined;
  /** The zone, which callers in the same zone prefer. */
  zone?: string | undefined;
  /** The share of the load, from 1 to 65 535. The default is 100. */
  weight?: number | undefined;
  /** The checks that the members run. The worst result counts. */
  checks?: readonly HealthCheck[] | undefined;
}

/** A check that the members run. It has exactly one of `http`, `tcp`, `grpc` and `ttlMs`. */
export interface HealthCheck {
  /** A GET of this URL: 2xx is passing, 429 is a warning, and any other status is critical. */
  http?: string | undefined;
  /** A connection to this `host:port`. */
  tcp?: string | undefined;
  /** A call of `grpc.health.v1` at `host:port` or `host:port/service`. */
  grpc?: string | undefined;
  /** The program must call {@link Registration.report} at least this often. It cannot also have a health function. */
  ttlMs?: number | undefined;
  /** The time between two checks, at least 1 000. The default is 10 000. */
  intervalMs?: number | undefined;
  /** The longest wait for an answer. The default is 5 000, or the interval if that is shorter. */
  timeoutMs?: number | undefined;
  /** The check passes after this many successes in a row. The default is 1. */
  passes?: number | undefined;
  /** The check is critical after this many failures in a row. The default is 3. */
  failures?: number | undefined;
  /** A check with TLS accepts any certificate. */
  tlsSkipVerify?: boolean | undefined;
  /** The name that the certificate must have. The default is the host of the check. */
  tlsServerName?: string | undefined;
  /** A `grpc` check uses TLS. */
  grpcTls?: boolean | undefined;
}

const UNSPECIFIED = /^\[?[0.:]*\]?$/;
const IN_A_ROW_MAX = 100;

/** @internal The address is empty if the library must find it. */
export function instanceOf(given: NewInstance) {
  const names = { service: 0, id: 0, address: 0, port: 0, tags: 0, metadata: 0, zone: 0, weight: 0, checks: 0 };
  checkOptions("an instance", given, names);
  const { service, id, address = "", port, tags, metadata, zone, weight, checks = [] } = given;
  if (!Array.isArray(checks)) throw invalid("checks must be an array");
  return {
    service: stringOf("service", service),
    id: stringOf("id", id),
    address: stringOf("address", address).replace(UNSPECIFIED, ""),
    port: countOf("port", port, 65_535),
    tags: stringsOf("tags", tags),
    metadata: { ...metadata },
    zone: stringOf("zone", zone ?? ""),
    weight: weight === undefined ? 0 : countOf("weight", weight, 65_535),
    checks: checks.map(checkOf),
  };
}

/** The member checks the limits, and takes 0 for its default. */
function checkOf(given: HealthCheck, index: number) {
  const tls = { tlsSkipVerify: 0, tlsServerName: 0, grpcTls: 0 };
  const names = { http: 0, tcp: 0, grpc: 0, ttlMs: 0, intervalMs: 0, timeoutMs: 0, passes: 0, failures: 0, ...tls };
  checkOptions("a check", given, names);
  const [name, ...others] = (["http", "tcp", "grpc", "ttlMs"] as const).filter((each) => given[each] !== undefined);
  if (!name || others.length > 0) throw invalid("a check needs exactly one of http, tcp, grpc and ttlMs");
  const time = (field: "ttlMs" | "intervalMs" | "timeoutMs"): bigint =>
    given[field] === undefined ? 0n : BigInt(millisecondsOf(field, given[field]));
  const count = (field: "passes" | "failures"): number =>
    given[field] === undefined ? 0 : countOf(field, given[field], IN_A_ROW_MAX);
  return {
    kind:
      name === "ttlMs" ? { case: name, value: time(name) } : { case: name, value: stringOf(name, given[name] ?? "") },
    // A report renews the check by this id.
    id: name === "ttlMs" ? `ttl-${index}` : "",
    intervalMs: time("intervalMs"),
    timeoutMs: time("timeoutMs"),
    passes: count("passes"),
    failures: count("failures"),
    tlsSkipVerify: given.tlsSkipVerify ?? false,
    tlsServerName: stringOf("tlsServerName", given.tlsServerName ?? ""),
    grpcTls: given.grpcTls ?? false,
  };
}
