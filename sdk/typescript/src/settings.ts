// The settings of a client: its options, with the variables of the command line as defaults.

import { existsSync } from "node:fs";
import { isIPv6 } from "node:net";
import { homedir, hostname } from "node:os";
import { join, resolve } from "node:path";

import { cutText, millisecondsOf, stringOf, stringsOf } from "./arguments.js";
import { invalid } from "./errors.js";
import { CALL, checkOptions, type Names } from "./options.js";

/** The options of {@link connect}. An option replaces its variable. An empty variable counts as not set. */
export interface ConnectOptions {
  /** Members as `host:port`, in an array or separated by commas. `QUORATE_ENDPOINTS`, else `127.0.0.1:2379`. */
  endpoints?: string | readonly string[] | undefined;
  /** The time for one call with all its retries. `QUORATE_TIMEOUT`, such as `1.5s`, else 5 000. */
  timeoutMs?: number | undefined;
  /** Uses TLS with the CAs that Node trusts. `https://` and the next five options also turn TLS on. `QUORATE_TLS`. */
  tls?: boolean | undefined;
  /** A directory with `ca.crt`, and optionally `client.crt` and `client.key`. `QUORATE_TLS_DIR`. */
  tlsDir?: string | undefined;
  /** The file with the only CA certificates to trust. `QUORATE_CA`. */
  ca?: string | undefined;
  /** The file with the client certificate. `QUORATE_CERT`. */
  cert?: string | undefined;
  /** The file with the key of the client certificate, if `cert` does not have it. `QUORATE_KEY`. */
  key?: string | undefined;
  /** The name to expect in the certificates of members. `QUORATE_SERVER_NAME`. */
  serverName?: string | undefined;
  /** The user who logs in. `QUORATE_USER`. */
  user?: string | undefined;
  /** The password of the user. `QUORATE_PASSWORD`. */
  password?: string | undefined;
  /** A file with the password in its first line. It is read again when it changes. `QUORATE_PASSWORD_FILE`. */
  passwordFile?: string | undefined;
  /** An API token, instead of a user. `QUORATE_TOKEN`. */
  token?: string | undefined;
  /** A file with the token in its first line. It is read again when it changes. `QUORATE_TOKEN_FILE`. */
  tokenFile?: string | undefined;
  /** A folder for copies of caches and services, with which the program starts during an outage. `QUORATE_CACHE_DIR`. */
  cacheDir?: string | undefined;
  /** The file with the secret keys that open sealed values. It is read for each new value. `QUORATE_IDENTITY_FILE`. */
  identityFile?: string | undefined;
  /** The name of this process in `quorate readers` and in rollouts, in at most 128 bytes. `QUORATE_READER`, else `HOST-PID`. */
  reader?: string | undefined;
  /** The program to which the reader belongs. Each step of a rollout tries each program. `QUORATE_PROGRAM`. */
  program?: string | undefined;
  /** `close` waits this long for the works of `withLock`, `once`, `every` and `lead`. The default is 5 000. */
  shutdownWaitMs?: number | undefined;
  /** Receives warnings, such as the start and the end of an outage. By default `console`. Its `info` gets skipped slots. */
  logger?: { warn(message: string): unknown } | undefined;
  /** The variables to read, instead of `process.env`. `{}` ignores the environment. */
  env?: Readonly<Record<string, string | undefined>> | undefined;
  /** Ends the wait for the first member. */
  signal?: AbortSignal | undefined;
  /** Receives errors that no call can report, such as those of listeners. Else `logger`, or `process.emitWarning`. */
  onError?: ((error: Error) => void) | undefined;
}

/** @internal */
export interface Address {
  readonly host: string;
  readonly port: number;
}

/** @internal */
export type TlsSettings = Pick<ConnectOptions, "ca" | "cert" | "key" | "serverName">;

/** @internal The secret is a password if there is a user, and otherwise a token. */
export interface LoginSettings {
  readonly user?: string | undefined;
  readonly secret?: string | undefined;
  readonly secretFile?: string | undefined;
}

/** @internal */
export interface Sealing {
  readonly identityFile: string | undefined;
  /** The directories whose sealed values `quorate exec` has put into variables. Empty if the client has an identity. */
  readonly openedPaths: readonly string[];
}

/** @internal All configurations of a client share this. */
export interface SealingState extends Sealing {
  /** The program has, or has had, the plain text of a sealed value. */
  hasOpened: boolean;
}

/** @internal */
export interface Settings extends Sealing {
  readonly endpoints: readonly Address[];
  readonly timeoutMs: number;
  readonly tls: TlsSettings | undefined;
  readonly login: LoginSettings;
  readonly cacheDir: string | undefined;
  readonly reader: string;
  readonly program: string;
  readonly shutdownWaitMs: number;
}

/** @internal The limit for the names of a reader, its program and its script. */
export const READER_MAX_BYTES = 128;
/** @internal */
export const READER_DEFAULT = cutText(`${hostname()}-${process.pid}`, READER_MAX_BYTES);

const PORT_DEFAULT = 2379;
const SHUTDOWN_WAIT_DEFAULT_MS = 5000;
const TIMEOUT_MAX_MS = 10_000 * 86_400_000;
const UNITS_MS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

const VARIABLES = {
  tlsDir: "QUORATE_TLS_DIR",
  ca: "QUORATE_CA",
  cert: "QUORATE_CERT",
  key: "QUORATE_KEY",
  serverName: "QUORATE_SERVER_NAME",
  user: "QUORATE_USER",
  password: "QUORATE_PASSWORD",
  passwordFile: "QUORATE_PASSWORD_FILE",
  token: "QUORATE_TOKEN",
  tokenFile: "QUORATE_TOKEN_FILE",
  cacheDir: "QUORATE_CACHE_DIR",
  identityFile: "QUORATE_IDENTITY_FILE",
  program: "QUORATE_PROGRAM",
} as const;
type Name = keyof typeof VARIABLES;
type Values = Partial<Record<Name, string>>;

const OPTIONS: Names<ConnectOptions> = {
  ...VARIABLES,
  ...CALL,
  endpoints: 0,
  tls: 0,
  env: 0,
  onError: 0,
  logger: 0,
  reader: 0,
  shutdownWaitMs: 0,
};
const TLS_NAMES: Name[] = ["tlsDir", "ca", "cert", "key", "serverName"];

/** An option also replaces the variables that belong to its old value. */
const REPLACED: Partial<Record<Name, Name[]>> = {
  tlsDir: ["ca", "cert", "key"],
  cert: ["key"],
  user: ["passwordFile", "token", "tokenFile"],
  password: ["passwordFile"],
  token: ["user", "tokenFile"],
  tokenFile: ["user"],
};

/** @internal */
export function settingsOf(options: ConnectOptions): Settings {
  if (typeof options !== "object") throw invalid('connect takes options, as in connect({ endpoints: "host:2379" })');
  checkOptions("connect", options, OPTIONS);
  if (options.logger && typeof options.logger.warn !== "function") throw invalid("the logger needs a method warn");
  const variable = (name: string): string | undefined => nonEmpty((options.env ?? process.env)[name]);
  const names = Object.keys(VARIABLES) as Name[];
  const replaced = names.flatMap((name) => (nonEmpty(options[name]) === undefined ? [] : (REPLACED[name] ?? [])));
  const values: Values = {};
  for (const name of names) {
    const value = nonEmpty(options[name]) ?? (replaced.includes(name) ? undefined : variable(VARIABLES[name]));
    if (value !== undefined) values[name] = stringOf(name, value);
  }

  const given = options.endpoints ?? variable("QUORATE_ENDPOINTS");
  if (options.endpoints === undefined && variable("QUORATE_AT") !== undefined) {
    throw invalid("only the command line reads QUORATE_AT; unset it, and set QUORATE_ENDPOINTS");
  }
  const list = typeof given === "string" ? given : stringsOf("endpoints", given ?? ["127.0.0.1"]).join();
  if (list.includes("@")) throw invalid("an endpoint cannot have a password; set QUORATE_USER and QUORATE_PASSWORD");
  const endpoints = list.split(/[\s,]+/).filter((endpoint) => endpoint !== "");
  if (endpoints.length === 0) throw invalid("the list of endpoints is empty; write it as host:port,host:port");

  const needsTls = /https:\/\//i.test(list) || TLS_NAMES.some((name) => name in values);
  if (options.tls === false && needsTls) throw invalid("tls is false, but an endpoint or another setting asks for TLS");
  const timeoutMs = options.timeoutMs ?? parseTimeout(variable("QUORATE_TIMEOUT") ?? "5s");
  return {
    endpoints: endpoints.map(parseEndpoint),
    timeoutMs: millisecondsOf("the timeout", timeoutMs),
    tls: needsTls || (options.tls ?? parseTlsMode(variable("QUORATE_TLS") ?? "off")) ? tlsOf(values) : undefined,
    login: loginOf(values),
    cacheDir: pathOf(values.cacheDir),
    identityFile: pathOf(values.identityFile),
    openedPaths: values.identityFile ? [] : (variable("QUORATE_OPENED_PATHS")?.match(/^\/.*/gm) ?? []),
    reader: readerOf(nonEmpty(options.reader), variable("QUORATE_READER")),
    program: cutText(values.program ?? "", READER_MAX_BYTES),
    shutdownWaitMs: millisecondsOf("shutdownWaitMs", options.shutdownWaitMs ?? SHUTDOWN_WAIT_DEFAULT_MS, 0),
  };
}

/** @internal */
export function authorityOf({ host, port }: Address): string {
  return isIPv6(host) ? `[${host}]:${port}` : `${host}:${port}`;
}

function parseEndpoint(endpoint: string): Address {
  const parts = /^(?:https?:\/\/)?(?:\[([^\]]+)\]|([\w.-]+))(?::(\d+))?\/*$/i.exec(endpoint);
  const [, ipv6, host = ipv6, digits] = parts ?? [];
  const port = Number(digits ?? PORT_DEFAULT);
  if (host === undefined || /^\d+$/.test(host) || (ipv6 !== undefined && !isIPv6(ipv6)) || port < 1 || port > 65_535) {
    throw invalid(`the endpoint "${endpoint}" is malformed; write host:port, https://host:port or [::1]:port`);
  }
  return { host, port };
}

/** Accepts the same texts as the command line. */
function parseTimeout(text: string): number {
  let ms = 0;
  const rest = text.replace(/(\d+\.?\d*|\.\d+)(ms|s|m|h|d)/g, (_, count: string, unit: string) => {
    ms += Number(count) * (UNITS_MS[unit] ?? 0);
    return "";
  });
  const wrong = `QUORATE_TIMEOUT is "${text}"`;
  if (rest !== "") throw invalid(`${wrong}; write a number and a unit (ms, s, m, h, d), as in 1.5s or 1h30m`);
  if (ms / 1000 >= 2 ** 64) throw invalid(`${wrong}, which is too long`);
  return Math.max(1, Math.min(ms, TIMEOUT_MAX_MS));
}

/** Members read the same variable. With `optional`, they accept plain text too. */
function parseTlsMode(text: string): boolean {
  const mode = text.trim().toLowerCase();
  if (["required", "on", "true", "yes", "1"].includes(mode)) return true;
  if (["optional", "off", "false", "no", "0"].includes(mode)) return false;
  throw invalid(`QUORATE_TLS is "${text}"; write required or off`);
}

function tlsOf({ tlsDir, ca, cert, key, serverName }: Values): TlsSettings {
  const directory = pathOf(tlsDir);
  if (directory !== undefined) {
    ca ??= join(directory, "ca.crt");
    // The second name is that of cert-manager.
    const own = ["client", "tls"].map((name) => join(directory, name)).find((path) => existsSync(`${path}.crt`));
    if (own !== undefined && cert === undefined) [cert, key] = [`${own}.crt`, key ?? `${own}.key`];
  }
  if (key !== undefined && cert === undefined) throw invalid("the key needs its certificate; set cert or QUORATE_CERT");
  return { ca: pathOf(ca), cert: pathOf(cert), key: pathOf(key ?? cert), serverName: serverName?.trim() };
}

function loginOf({ user, password, passwordFile, token, tokenFile }: Values): LoginSettings {
  if (user === undefined) return { secret: token, secretFile: pathOf(tokenFile) };
  if (token !== undefined || tokenFile !== undefined) throw invalid("there are a user and a token; leave out one");
  if (passwordFile !== undefined) return { user, secretFile: pathOf(passwordFile) };
  // A variable that was filled from a file often has the end of its line.
  if (password !== undefined) return { user, secret: password.replace(/[\r\n]+$/, "") };
  const colon = user.indexOf(":");
  if (colon < 0) throw invalid(`the password of ${user} is missing; set QUORATE_PASSWORD or QUORATE_PASSWORD_FILE`);
  return { user: user.slice(0, colon), secret: user.slice(colon + 1) };
}

function readerOf(given: string | undefined, variable: string | undefined): string {
  if (given === undefined) return cutText(variable ?? READER_DEFAULT, READER_MAX_BYTES);
  if (Buffer.byteLength(stringOf("reader", given)) <= READER_MAX_BYTES) return given;
  throw invalid(`the name of the reader has more than ${READER_MAX_BYTES} bytes`);
}

/** The path is made absolute, because the file is read again after the program may have changed its directory. */
function pathOf(path: string | undefined): string | undefined {
  return path && resolve(path.startsWith("~/") ? join(homedir(), path.slice(2)) : path);
}

function nonEmpty(text: string | undefined): string | undefined {
  return text === "" ? undefined : text;
}
