// `quorate/testing`: starts a real member for the tests of a program.

/// <reference lib="esnext.disposable" preserve="true" />

import "./dispose.js";

import { type ChildProcess, spawn } from "node:child_process";
import { rmSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";

import { type Client, connect } from "./client.js";
import { QuorateError } from "./errors.js";
import { checkOptions } from "./options.js";
import type { ConnectOptions } from "./settings.js";
import { deferred, ignore, within } from "./time.js";

/** An error shows this many of the last lines of the member's log. */
const LOG_LINES = 20;

/** The options of {@link startMember}. */
export interface MemberOptions {
  /** The program. The default is `QUORATE_BIN`, else `quorate` on the `PATH`. */
  program?: string | undefined;
  /** More arguments of `quorate serve`. */
  args?: readonly string[] | undefined;
  /** The time for the start. The default is 30 000. */
  timeoutMs?: number | undefined;
}

/** A running cluster of one member. */
export interface TestMember extends AsyncDisposable {
  /** The client address, as `QUORATE_ENDPOINTS` takes it. */
  readonly endpoint: string;
  /** The id of the process, for tests that send it signals. */
  readonly pid: number;
  /** Connects to this member, and ignores the `QUORATE_*` variables. */
  connect(options?: ConnectOptions): Promise<Client>;
  /** Closes the clients of `connect`, ends the member, and deletes its data. */
  stop(): Promise<void>;
}

/** Starts a member on free ports of the loopback interface, with its data in a temporary directory. */
export async function startMember(options: MemberOptions = {}): Promise<TestMember> {
  checkOptions("startMember", options, { program: 0, args: 0, timeoutMs: 0 });
  const fromEnvironment = process.env["QUORATE_BIN"] ?? "";
  const { program = fromEnvironment || "quorate", args = [], timeoutMs = 30_000 } = options;
  const directory = await mkdtemp(join(tmpdir(), "quorate-"));
  // Members read their settings from variables too, and those of the test are meant for clients.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(QUORATE_|RUST_LOG)/.test(name)));
  const ports = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"];
  const child = spawn(program, ["serve", "--data-dir", join(directory, "data"), ...ports, ...args], {
    env,
    stdio: ["ignore", "ignore", "pipe"],
  });
  endWithThisProcess(child, directory);

  const [serving, exited] = [deferred<string>(), deferred()];
  const log: string[] = [];
  const failure = (why: string): Error => new QuorateError([why, ...log].join("\n"), { kind: "give_up" });
  createInterface({ input: child.stderr }).on("line", (line) => {
    if (log.push(line) > LOG_LINES) log.shift();
    const endpoint = /serving.*clients\W+(127\.0\.0\.1:\d+)/.exec(line)?.[1];
    if (endpoint) serving.resolve(endpoint);
  });
  child.on("error", ({ message }) => {
    serving.reject(failure(`cannot start ${program} (${message}); set QUORATE_BIN, or put quorate on the PATH`));
  });
  child.on("close", (code, signal) => {
    serving.reject(failure(`${program} has ended with ${String(code ?? signal)} before it served clients`));
    exited.resolve();
  });

  const killAtExit = (): void => {
    child.kill("SIGKILL");
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  };
  process.on("exit", killAtExit);
  const clients: Client[] = [];
  const stop = async (): Promise<void> => {
    await Promise.all(clients.splice(0).map((client) => client.close()));
    child.kill("SIGKILL");
    await exited.promise;
    await rm(directory, { recursive: true, force: true });
    process.off("exit", killAtExit);
  };

  try {
    const late = (): Error => failure(`${program} did not serve clients within ${timeoutMs} ms`);
    const endpoint = await within(serving.promise, [], timeoutMs, late);
    const connectToMember = async (given?: ConnectOptions): Promise<Client> => {
      const client = await connect({ env: {}, endpoints: endpoint, ...given });
      clients.push(client);
      return client;
    };
    return { endpoint, pid: child.pid ?? NaN, connect: connectToMember, stop, [Symbol.asyncDispose]: stop };
  } catch (error) {
    await stop();
    throw error;
  }
}

/** A killed process runs no handler, but its pipes close. A shell waits for that, outside of the process group. */
function endWithThisProcess(member: ChildProcess, directory: string): void {
  if (member.pid === undefined) return;
  // The dying member may create one more file.
  const script = 'read -r line; kill -KILL "$1"; rm -rf "$2" || { sleep 1; rm -rf "$2"; }';
  const shell = spawn("/bin/sh", ["-c", script, "sh", String(member.pid), directory], {
    detached: true,
    stdio: ["pipe", "ignore", "ignore"],
  });
  shell.on("error", ignore);
  // Another process may get the member's id afterwards.
  member.on("exit", () => shell.kill("SIGKILL"));
}
