// Helpers that the tests share.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { type Client, type ConnectOptions, QuorateError } from "quorate";
import type { TestMember } from "quorate/testing";

/** No call of a test may run out of time on a busy machine. */
export const PATIENT = { timeoutMs: 60_000 };

const execute = promisify(execFile);

/** Runs a program until it ends by itself, and returns its output. Of the `QUORATE_*` variables, it gets only `env`. */
export async function run(program: string, args: string[], env: NodeJS.ProcessEnv = {}, cwd?: string): Promise<string> {
  const inherited = Object.entries(process.env).filter(([name]) => !/^(QUORATE_|NODE_TEST_)/.test(name));
  const options = { cwd, env: { ...Object.fromEntries(inherited), ...env }, timeout: 170_000 };
  try {
    return (await execute(program, args, options)).stdout;
  } catch (error) {
    const { message, stdout } = error as Error & { stdout: string };
    throw new Error(`${message}\n${stdout}`, { cause: error });
  }
}

/** Makes a program of the first example below a heading of the README, and returns its file. `call` has a client `q`. */
export async function exampleBelow(heading: string, call: string): Promise<string> {
  const readme = await readFile(new URL("../../README.md", import.meta.url), "utf8");
  const source = new RegExp(`^#+ ${heading}$[^]*?^\`\`\`ts\\n([^]*?)^\`\`\`$`, "m").exec(readme)?.[1];
  const { default: ts } = await import("typescript");
  const compilerOptions = { target: ts.ScriptTarget.ES2022, module: ts.ModuleKind.ES2022 };
  const file = new URL(`readme-${heading.replaceAll(" ", "-")}.js`, import.meta.url);
  assert.ok(source, `no example below "${heading}"`);
  const program = `${source}import { connect } from "quorate"; await using q = await connect(); await ${call};`;
  await writeFile(file, ts.transpile(program, compilerOptions));
  return fileURLToPath(file);
}

export async function freePort(): Promise<number> {
  const server = createServer().listen(0);
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return port;
}

export function variablesFor(endpoint: string): NodeJS.ProcessEnv {
  return { QUORATE_ENDPOINTS: endpoint, QUORATE_TIMEOUT: "1m" };
}

/** Connects a client whose warnings go to `log`. */
export async function withLog(member: TestMember, options: ConnectOptions = {}): Promise<[Client, string[]]> {
  const log: string[] = [];
  return [await member.connect({ ...PATIENT, logger: { warn: (line) => log.push(line) }, ...options }), log];
}

export async function failureOf(call: Promise<unknown>): Promise<QuorateError> {
  const error = await call.then(
    () => assert.fail("the call has succeeded"),
    (reason: unknown) => reason,
  );
  assert.ok(error instanceof QuorateError, `not a QuorateError: ${String(error)}`);
  return error;
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

export async function first<T>(items: AsyncIterable<T>, matches: (item: T) => boolean): Promise<T> {
  for await (const item of items) if (matches(item)) return item;
  assert.fail("the iteration has ended without a match");
}
