// The benchmark's driver: its protocol and its loops. The repository's bench/drivers.md is the contract.

import { createInterface } from "node:readline";

const KEYS = 10_000;
const VALUE = Buffer.alloc(256, "x");

type Close = () => unknown;

/** One client library, used as its manual shows. */
export interface Library {
  put(key: string, value: string | Buffer): Promise<unknown>;
  get(key: string): Promise<Uint8Array | undefined>;
  /** Takes and releases a lock that is free. */
  lock(name: string): Promise<void>;
  /** Waits for a lock, and releases it. */
  handover(name: string): Promise<void>;
  /** Calls `saw` with the value of `PATH/0` after each later change. */
  follow(path: string, saw: (value: string) => void): Promise<[keys: number, Close]>;
  /** Calls `saw` with the number of instances after each later change. */
  resolve(service: string, saw: (count: number) => void): Promise<[instances: number, Close]>;
  register(service: string, id: string, address: string, port: number): Promise<Close>;
  close(): unknown;
}

const CLIENTS: Record<string, () => Promise<{ open(endpoints: string[]): Library | Promise<Library> }>> = {
  quorate: () => import("./quorate.js"),
  etcd3: () => import("./etcd3.js"),
};

function fail(message: string): never {
  throw new Error(message);
}

function randomKey(): string {
  return `/bench/keys/${Math.floor(Math.random() * KEYS)}`;
}

function saw(value: string | number): void {
  process.stdout.write(`saw ${value}\n`);
}

/** Returns the number of operations that have ended in time. */
async function repeat(callers: string, ms: string, operation: (caller: number) => Promise<unknown>): Promise<number> {
  const end = performance.now() + Number(ms);
  let count = 0;
  const loop = async (caller: number): Promise<void> => {
    while (performance.now() < end) {
      await operation(caller);
      if (performance.now() <= end) count++;
    }
  };
  await Promise.all(Array.from({ length: Number(callers) }, (_, caller) => loop(caller)));
  return count;
}

const [client = "", endpoints = ""] = process.argv.slice(2);
const load = CLIENTS[client] ?? fail(`the client must be one of ${Object.keys(CLIENTS).join(", ")}`);
const library = await (await load()).open(endpoints.split(","));
const registrations: Close[] = [];
let unfollow: Close | undefined;

async function read(): Promise<void> {
  const key = randomKey();
  if ((await library.get(key))?.length !== VALUE.length) fail(`${key} does not have ${VALUE.length} bytes`);
}

async function run([command, first = "", second = ""]: string[]): Promise<number> {
  let count = 0;
  switch (command) {
    case "put":
      return repeat(first, second, () => library.put(randomKey(), VALUE));
    case "get":
      return repeat(first, second, read);
    case "lock":
      return repeat(first, second, (caller) => library.lock(`/bench/locks/${caller}`));
    case "handover":
      return repeat(first, second, () => library.handover("/bench/locks/shared"));
    case "set":
      await library.put(first, second);
      break;
    case "follow":
      [count, unfollow] = await library.follow(first, saw);
      break;
    case "resolve":
      [count, unfollow] = await library.resolve(first, saw);
      break;
    case "unfollow":
      await unfollow?.();
      unfollow = undefined;
      break;
    case "register":
      registrations.push(await library.register(first, second, "10.0.0.1", 8080));
      break;
    case "deregister":
      await (registrations.pop() ?? fail("no registration exists"))();
      break;
    default:
      fail(`unknown command: ${String(command)}`);
  }
  return count;
}

// Node prints an uncaught error, and exits with the code 1.
await library.put("/bench/started", client);
process.stdout.write("done 0\n");
for await (const line of createInterface({ input: process.stdin })) {
  process.stdout.write(`done ${await run(line.split(" "))}\n`);
}
await Promise.all([unfollow?.(), ...registrations.map((close) => close())]);
await library.close();
