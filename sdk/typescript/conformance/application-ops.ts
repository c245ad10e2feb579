// The adapter's operations for the client's state, jobs, typed configuration, HTTP by name and the test server.

import type { Config, Guard, Service } from "quorate";
import { QuorateError, SealedText } from "quorate";
import { startMember } from "quorate/testing";
import type { ServiceDispatcher } from "quorate/undici";

import { type Emit, type Fields, open, type Ops, q, type Request, unhex, valueOf } from "./protocol.js";

/** The failure of a work or of an HTTP request. */
export class OutsideError extends Error {}

/** Steers the works of a job: they write at `write`, and return at `finish`. */
class Gate {
  readonly #orders: Request[] = [];
  wake: (() => void) | undefined;

  order(request: Request): Fields {
    this.#orders.push(request);
    this.wake?.();
    return {};
  }

  async work(emit: Emit, guard: Guard, slot?: bigint): Promise<void> {
    const cancelled = (): void => emit("cancelled");
    this.#orders.length = 0;
    emit("began", { token: guard.token, slot });
    guard.signal.addEventListener("abort", cancelled);
    runningGates.add(this);
    try {
      while (!hasInputEnded) {
        const order = this.#orders.shift();
        if (!order) await new Promise<void>((resolve) => (this.wake = resolve));
        else if (order.op === "write") await write(emit, guard, order);
        else if (order.fail) throw new OutsideError("12-secret");
        else return;
      }
    } finally {
      runningGates.delete(this);
      guard.signal.removeEventListener("abort", cancelled);
    }
  }
}

async function write(emit: Emit, guard: Guard, { key, fenced, hide }: Request): Promise<void> {
  try {
    await (fenced ? guard : q()).put(key, "1");
  } catch (cause) {
    emit("failed");
    throw hide ? new OutsideError("the work has given up") : new OutsideError("the work cannot write", { cause });
  }
  emit("wrote");
}

type Work = (guard: Guard, slot?: bigint) => Promise<void>;

const runningGates = new Set<Gate>();
const dispatchers = new Map<number, ServiceDispatcher>();
const members: AsyncDisposable[] = [];
let hasInputEnded = false;

export function finishWorks(): void {
  hasInputEnded = true;
  for (const gate of runningGates) gate.wake?.();
}

export async function forgetDispatcher(handle: number): Promise<void> {
  await dispatchers.get(handle)?.destroy();
  dispatchers.delete(handle);
}

export async function closeHelpers(): Promise<void> {
  for (const dispatcher of dispatchers.values()) await dispatcher.destroy();
  if (hasInputEnded) for (const member of members) await member[Symbol.asyncDispose]();
}

function openJob(run: (work: Work, signal: AbortSignal) => Promise<Fields>): Fields {
  const gate = new Gate();
  const stop = new AbortController();
  const follow = async (emit: Emit): Promise<void> => {
    emit("done", await run((guard, slot) => gate.work(emit, guard, slot), stop.signal));
  };
  return open({ value: gate, close: () => stop.abort(new OutsideError("the job was closed")), follow });
}

export const APPLICATION_OPS: Ops = {
  state: () => ({ state: q().state }),
  states() {
    let remove: (() => void) | undefined;
    const follow = (emit: Emit): unknown => (remove = q().onState((state) => emit("state", { state })));
    return open({ value: undefined, close: () => remove?.(), follow });
  },
  services: async () => ({ names: (await q().services()).map(({ name }) => name) }),
  report_failure({ handle, instance }) {
    (valueOf(handle) as Service).reportFailure(instance);
    return {};
  },
  async http({ handle, method, path, body }) {
    // Most cases need neither undici nor zod, and each costs time to load.
    const { ServiceDispatcher } = await import("quorate/undici");
    const service = valueOf(handle) as Service;
    const dispatcher = dispatchers.get(handle) ?? new ServiceDispatcher([service]);
    dispatchers.set(handle, dispatcher);
    try {
      const response = await fetch(`http://${service.name}${path}`, { method, body, dispatcher: dispatcher as never });
      return { status: response.status, body: await response.text() };
    } catch (error) {
      const { cause = error } = error as Error;
      throw cause instanceof QuorateError ? cause : new OutsideError(String(cause));
    }
  },
  async config({ path, reader }) {
    const { z } = await import("zod");
    const schema = z.object({
      name: z.string(),
      size: z.int(),
      secret: z.string().nullable().default(null),
      sealed: z.instanceof(SealedText).nullable().default(null),
    });
    const config = await (reader === undefined ? q().config(path, schema) : q().configAs(reader, path, schema));
    const follow = (emit: Emit): void => {
      let last = config.value;
      config.onChange((value, change) => {
        if (value !== last) emit("changed", { ...change, ...value });
        last = value;
      });
      config.onInvalid(({ keys }) => emit("invalid", { keys }));
    };
    return open({ value: config, close: () => config.close(), follow });
  },
  value({ handle }) {
    const { value, stale, isCandidate } = valueOf(handle) as Config<Fields>;
    return { ...value, stale, candidate: isCandidate };
  },
  once: ({ name, slot, record, ttl_ms: ttlMs }) =>
    openJob(async (work, signal) => ({ ran: await q().once(name, BigInt(slot), { record, ttlMs, signal }, work) })),
  lead: ({ name, value, ttl_ms: ttlMs }) =>
    openJob(async (work, signal) => {
      await q().lead(name, unhex(value), { ttlMs, signal }, work);
      return {};
    }),
  every({ name, period_ms, ttl_ms: ttlMs, steered }) {
    const gate = new Gate();
    let emit: Emit = () => undefined;
    const job = q().every(name, period_ms, { ttlMs }, (guard, slot) =>
      steered ? gate.work(emit, guard, slot) : emit("began", { token: guard.token, slot }),
    );
    return open({ value: gate, close: () => job.close(), follow: (given) => (emit = given) });
  },
  finish: (request) => (valueOf(request.handle) as Gate).order(request),
  write: (request) => (valueOf(request.handle) as Gate).order(request),
  async test_server() {
    const member = await startMember();
    members.push(member);
    return open({ value: member, close: () => member.stop() }, { endpoint: member.endpoint });
  },
};
