// Starts real members from QUORATE_BIN, and talks to them as a script would.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";

import { eventually, PATIENCE_MS } from "./wait.js";

const given = process.env.QUORATE_BIN || "quorate";
export const PROGRAM = given.includes("/") ? resolve(given) : given;
/** The variables of this process, without those that `quorate` reads. */
export const ENVIRONMENT = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^QUORATE_/.test(name)));
/** Each run has its own loopback address, so no other program takes the port of a killed member. */
export const HOST = `127.${100 + (process.pid >> 16)}.${(process.pid >> 8) & 255}.${process.pid & 255 || 1}`;
/** The password of every user. */
export const PASSWORD = "correct horse";
/** A busy machine must not cause elections. */
const TIMEOUTS = ["--election-min-ms", "1000", "--election-max-ms", "1500"];

/**
 * @typedef {object} ClusterOptions
 * @property {number} [size] The number of members; 1 by default.
 * @property {boolean} [tls]
 * @property {Record<string, string[]>} [users] Enables access control. Each user gets a role of the same name with these
 *   grants, as in `{ alice: ["read-write /app/"] }`. The user `root` always exists.
 * @property {string[]} [args] More arguments of `quorate serve`.
 */

/** @type {Set<Cluster>} */
const running = new Set();
process.on("exit", () => running.forEach((cluster) => cluster.abort()));
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => process.exit(130));

/** @param {ClusterOptions} [options] */
export async function startCluster({ size = 1, tls = false, users, args = [] } = {}) {
  const cluster = new Cluster(tls);
  const ports = await freePorts(2 * size);
  const names = Array.from({ length: size }, (_, index) => `n${index + 1}`);
  const peers = names.map((name, index) => `${name}=${HOST}:${ports[size + index]}`).join(",");
  if (tls) await cluster.cli(["cert", "ca"]);
  for (const [index, name] of names.entries()) {
    const flags = ["--peer-listen", `${HOST}:${ports[size + index]}`, ...args];
    if (size > 1) flags.push("--cluster", peers, ...TIMEOUTS);
    if (tls) {
      await cluster.cli(["cert", "member", name, "--host", HOST]);
      flags.push("--tls-dir", `certs/${name}`);
    }
    cluster.members.push(new Member(cluster, name, `${HOST}:${ports[index]}`, flags));
  }
  await Promise.all(cluster.members.map((member) => member.start()));
  await eventually(() => cluster.call("kv/get", { key: "/" }));
  if (users) await cluster.enableUsers(users);
  return cluster;
}

export class Cluster {
  /** @type {Member[]} */
  members = [];
  /** The working directory of members and commands. Certificates are in its folder `certs`. */
  directory = mkdtempSync(join(tmpdir(), "quorate-console-"));
  /** A session of `root`, once access control is enabled. `call` and `cli` use it. */
  token = "";
  /** @type {Set<import("node:child_process").ChildProcess>} */
  #children = new Set();

  /** @param {boolean} tls */
  constructor(tls) {
    this.tls = tls;
    running.add(this);
  }

  /** The origin of the first member. */
  get url() {
    return this.members[0].url;
  }

  /**
   * Makes a call, such as `kv/put`, at the first running member.
   * @param {string} name
   * @param {object} [body]
   */
  call(name, body = {}) {
    return this.request("POST", `/v1/${name}`, body);
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {object} [body]
   */
  request(method, path, body) {
    return (this.members.find((member) => member.running) ?? this.members[0]).request(method, path, body);
  }

  /**
   * Writes many keys quickly.
   * @param {[key: string, value: string][]} pairs
   */
  async putAll(pairs) {
    const batches = [];
    for (let start = 0; start < pairs.length; start += 128) batches.push(pairs.slice(start, start + 128));
    const pending = batches.values();
    const write = async () => {
      for (const batch of pending) {
        await this.call("kv/txn", { then: batch.map(([key, value]) => ({ put: { key, value } })) });
      }
    };
    await Promise.all([write(), write(), write(), write()]);
  }

  async leader() {
    return eventually(async () => {
      const { members, leader_id } = await this.call("cluster/member-list");
      const name = members.find((/** @type {{id: string}} */ each) => each.id === leader_id)?.name;
      const leader = this.members.find((member) => member.name === name && member.running);
      if (!leader) throw new Error("the cluster has no leader");
      return leader;
    });
  }

  /**
   * Runs `quorate` to its end, and returns its output.
   * @param {string[]} args
   * @param {string} [input]
   * @returns {Promise<string>}
   */
  cli(args, input = "") {
    return new Promise((resolve, reject) => {
      const child = execFile(PROGRAM, args, this.#options(), (error, out) => (error ? reject(error) : resolve(out)));
      child.stdin?.on("error", () => {}).end(input);
    });
  }

  /**
   * Starts `quorate`, or another program, in the background. `stop` kills it.
   * @param {string[]} args
   */
  background(args, program = PROGRAM) {
    return this.#adopt(spawn(program, args, { ...this.#options(), detached: true }));
  }

  /**
   * Starts a command line as if a person had pasted it into a shell. `stop` kills it.
   * @param {string} line
   */
  paste(line) {
    const { cwd, env } = this.#options();
    const script = `quorate() { command "$PROGRAM" "$@"; }\n${line}`;
    return this.#adopt(spawn("sh", ["-ec", script], { cwd, env: { ...env, PROGRAM }, detached: true }));
  }

  /** @param {Record<string, string[]>} users */
  async enableUsers(users) {
    // A new cluster accepts users only after it has raised its state version.
    await eventually(() => this.call("auth/user-add", { name: "root", password: PASSWORD }));
    await this.call("auth/grant-role", { user: "root", role: "root" });
    for (const [name, grants] of Object.entries(users)) {
      await this.call("auth/user-add", { name, password: PASSWORD });
      await this.call("auth/role-add", { name });
      await this.call("auth/grant-role", { user: name, role: name });
      for (const grant of grants) await this.cli(["role", "grant", name, ...grant.split(" ")]);
    }
    await this.call("auth/enable");
    this.token = (await this.call("auth/login", { name: "root", password: PASSWORD })).token;
  }

  /** Kills all members and commands, and deletes their data. */
  async stop() {
    const ended = [...this.#children].map((child) => once(child, "exit"));
    this.abort();
    await Promise.all(ended);
  }

  /** Like `stop`, but does not wait. */
  abort() {
    this.#children.forEach(killGroup);
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 10 });
    running.delete(this);
  }

  /** @param {import("node:child_process").ChildProcessWithoutNullStreams} child */
  #adopt(child) {
    this.#children.add(child);
    child.on("exit", () => this.#children.delete(child));
    child.stdout.resume();
    child.stderr.resume();
    return child;
  }

  #options() {
    const env = { ...ENVIRONMENT };
    if (this.members.length > 0) env.QUORATE_ENDPOINTS = this.members.map((member) => member.endpoint).join(",");
    if (this.members.length > 0 && this.tls) env.QUORATE_CA = "certs/ca.crt";
    if (this.token) env.QUORATE_TOKEN = this.token;
    return { cwd: this.directory, env };
  }
}

export class Member {
  /** @type {import("node:child_process").ChildProcess | undefined} */
  #process;
  #flags;

  /**
   * @param {Cluster} cluster
   * @param {string} name
   * @param {string} endpoint
   * @param {string[]} flags
   */
  constructor(cluster, name, endpoint, flags) {
    this.cluster = cluster;
    this.name = name;
    this.endpoint = endpoint;
    this.url = `${cluster.tls ? "https" : "http"}://${endpoint}`;
    this.#flags = flags;
  }

  get running() {
    return this.#process !== undefined;
  }

  /** Starts the member, or restarts it with its data and address. */
  async start() {
    const identity = ["--name", this.name, "--data-dir", this.name, "--listen", this.endpoint];
    const child = this.cluster.background(["serve", ...identity, ...this.#flags]);
    this.#process = child;
    let log = "";
    await new Promise((resolve, reject) => {
      const fail = (/** @type {unknown} */ why) => reject(new Error(`${PROGRAM} does not serve: ${why}\n${log}`));
      setTimeout(fail, PATIENCE_MS, "timed out").unref();
      child.on("error", fail).on("close", (code) => fail(`exit code ${code}`));
      createInterface({ input: child.stderr }).on("line", (line) => {
        log = `${log}${line}\n`.slice(-4000);
        if (/serving.*clients/.test(line)) resolve(undefined);
      });
    });
  }

  async kill() {
    const child = this.#process;
    this.#process = undefined;
    if (child?.kill("SIGKILL")) await once(child, "exit");
  }

  /**
   * Returns the JSON of the answer, and throws if the member refuses.
   * @param {string} method
   * @param {string} path
   * @param {object} [body]
   * @returns {Promise<any>}
   */
  async request(method, path, body) {
    const { tls, token, directory } = this.cluster;
    const sent = (tls ? https : http).request(this.url + path, {
      method,
      agent: false,
      headers: token ? { authorization: `Bearer ${token}` } : {},
      ca: tls ? readFileSync(join(directory, "certs/ca.crt")) : undefined,
      signal: AbortSignal.timeout(PATIENCE_MS),
    });
    sent.end(body && JSON.stringify(body));
    const [response] = await once(sent, "response");
    let text = "";
    for await (const chunk of response.setEncoding("utf8")) text += chunk;
    if (response.statusCode >= 300) throw new Error(`${method} ${path}: ${response.statusCode} ${text}`);
    return JSON.parse(text);
  }
}

/** @param {import("node:child_process").ChildProcess} child */
function killGroup(child) {
  try {
    if (child.pid) process.kill(-child.pid, "SIGKILL");
  } catch {
    // The group has just ended.
  }
}

/** @param {number} count */
export async function freePorts(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, HOST));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => /** @type {import("node:net").AddressInfo} */ (server.address()).port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return ports;
}
