// The adapter of the conformance suite: it maps JSON lines to the public API. sdk/conformance/README.md has the protocol.

import { createInterface } from "node:readline";
import { setImmediate } from "node:timers/promises";

import type { Cache, Client, Compare, Guard, KeyValue, Leader, Leadership, Lease } from "quorate";
import type { LockOptions, Operation, Service, WriteId } from "quorate";
import { connect, QuorateError } from "quorate";

import { APPLICATION_OPS, closeHelpers, finishWorks, forgetDispatcher, OutsideError } from "./application-ops.js";
import type { Emit, Fields, Handle, Ops, Request, WireOperation } from "./protocol.js";
import { handles, open, q, session, unhex, valueOf } from "./protocol.js";
import { REGISTRATION_OPS } from "./registration-ops.js";
import { inRemoteSpan, spans, startTracing } from "./spans.js";
import { usage } from "./usage.js";

const TARGETS = {
  value: "value",
  version: "version",
  create_revision: "createRevision",
  mod_revision: "modRevision",
} as const;
const LAST_EVENTS = new Set(["lost", "done", "error"]);
const CANCELLED = new Error("cancelled");

const waits = new Map<number, AbortController>();
const writeIds = new Map<number, WriteId>();

const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString("hex");
const bigint = (text: string | undefined): bigint | undefined => (text === undefined ? undefined : BigInt(text));

function write(line: Fields): void {
  const text = JSON.stringify(line, (_, value: unknown) => (typeof value === "bigint" ? String(value) : value));
  process.stdout.write(`${text}\n`);
}

function writer({ guard }: Request): Client | Guard {
  return guard === undefined ? q() : (valueOf(guard) as Guard);
}

function kvOf(kv: KeyValue | undefined): Fields | null {
  if (!kv) return null;
  const revisions = { create_revision: kv.createRevision, mod_revision: kv.modRevision };
  return { key: kv.key, value: hex(kv.value), ...revisions, version: kv.version, lease_id: kv.leaseId };
}

function leaderOf(leader: Leader | undefined): Fields | null {
  return leader ? { term: leader.term, value: hex(leader.value) } : null;
}

function errorOf(error: unknown): Fields {
  if (error instanceof OutsideError)
    return { kind: "give_up", reason: null, happened: "unknown", message: error.message };
  if (!(error instanceof QuorateError)) throw error;
  return { kind: error.kind, reason: error.reason ?? null, happened: error.happened, message: error.message };
}

/** The signal also aborts at a release, which is no loss. */
function openHeld(value: Lease | Guard, close: () => Promise<void>, fields: Fields): Fields {
  const handle: Handle = {
    value,
    close,
    follow(emit) {
      const lost = (): void => (handle.closing ? undefined : emit("lost"));
      if (value.signal.aborted) lost();
      value.signal.addEventListener("abort", lost);
    },
  };
  return open(handle, fields);
}

async function claim(request: Request, ask: (options: LockOptions) => Promise<Guard>): Promise<Fields> {
  const cancel = new AbortController();
  waits.set(request.id, cancel);
  const options = { ttlMs: request.ttl_ms, waitMs: request.wait_ms, signal: cancel.signal };
  const guard = await ask(options).finally(() => waits.delete(request.id));
  return openHeld(guard, () => guard.release(), { token: guard.token, key: guard.key });
}

async function disconnect(): Promise<void> {
  for (const handle of handles.values()) handle.closing = true;
  await session.client?.close();
  await closeHelpers();
}

const OPS: Ops = {
  ...APPLICATION_OPS,
  ...REGISTRATION_OPS,
  spans: () => ({ spans: spans() }),
  async connect(request) {
    if (request.traced) await startTracing();
    session.client = await connect({ timeoutMs: request.timeout_ms, shutdownWaitMs: request.shutdown_wait_ms });
    return {};
  },
  async disconnect() {
    await disconnect();
    // Node frees the handle of a closed socket at the end of the turn of its event loop.
    await setImmediate();
    await setImmediate();
    return { leftovers: process.getActiveResourcesInfo().filter((kind) => /Timeout|TCP|TLS/.test(kind)) };
  },
  async usage() {
    writeIds.clear();
    for (const [number, { closing, ended }] of handles) {
      if (!closing && !ended) continue;
      handles.delete(number);
      await forgetDispatcher(number);
    }
    return { ...(await usage()) };
  },
  get: async ({ key }) => ({ kv: kvOf(await q().get(key)) }),
  async put(request) {
    const { key, value, lease, expect, repeat } = request;
    const { revision } = await writer(request).put(key, unhex(value), {
      ttlMs: request.ttl_ms,
      lease: lease === undefined ? undefined : (valueOf(lease) as Lease),
      expect: expect === "absent" || expect === "present" ? expect : bigint(expect),
      writeId: repeat === undefined ? undefined : writeIds.get(repeat),
    });
    return { revision };
  },
  delete: async (request) => ({
    deleted: (await writer(request).delete(request.key, { subtree: request.subtree })).deleted,
  }),
  async range({ prefix }) {
    const kvs = [];
    for await (const kv of q().range(prefix)) kvs.push(kvOf(kv));
    return { kvs };
  },
  async list({ path }) {
    const names = [];
    for await (const { name } of q().list(path)) names.push(name);
    return { names };
  },
  async txn(request) {
    const operations = (list: WireOperation[] = []): Operation[] =>
      list.map(({ op, key, value }) => ({ op, key, value: unhex(value) }));
    const compares = request.compares?.map(({ target, operand, ...rest }): Compare =>
      target === "value"
        ? { ...rest, target, operand: unhex(operand) }
        : { ...rest, target: TARGETS[target], operand: BigInt(operand) },
    );
    const txn = { compares, then: operations(request.then), otherwise: operations(request.otherwise) };
    const { results, ...outcome } = await writer(request).txn(txn);
    return { ...outcome, kvs: results.flatMap((result) => (result.op === "get" ? [kvOf(result.kv)] : [])) };
  },
  async lease(request) {
    const lease = await q().lease(request.ttl_ms ?? NaN);
    return openHeld(lease, () => lease.revoke(), { lease_id: lease.id });
  },
  lock(request) {
    const { name, mode, permits, owner, reentrant, lock_delay_ms: lockDelayMs } = request;
    return claim(request, (options) => q().lock(name, { ...options, mode, permits, owner, reentrant, lockDelayMs }));
  },
  campaign: (request) => claim(request, (options) => q().campaign(request.name, unhex(request.value), options)),
  check({ handle }) {
    (valueOf(handle) as Lease | Guard).check();
    return {};
  },
  async proclaim({ handle, value }) {
    await (valueOf(handle) as Leadership).proclaim(unhex(value));
    return {};
  },
  leader: async ({ name }) => ({ leader: leaderOf(await q().leader(name)) }),
  async observe({ name }) {
    const observer = await q().observe(name);
    const follow = async (emit: Emit): Promise<void> => {
      for await (const leader of observer) emit("leader", { leader: leaderOf(leader) });
    };
    return open({ value: observer, close: () => observer.close(), follow });
  },
  async watch({ key, scope, start_revision, unread }) {
    const watch = await q().watch(key, { scope, startRevision: bigint(start_revision) });
    const follow = async (emit: Emit): Promise<void> => {
      if (unread) return;
      for await (const { revision, changes } of watch) {
        emit("changes", {
          revision,
          changes: changes.map(({ kind, key, kv }) => ({ kind, key, value: hex(kv.value) })),
        });
      }
    };
    return open({ value: watch, close: () => watch.close(), follow });
  },
  async cache({ path }) {
    const cache = await q().cache(path);
    let last = cache.tree;
    const follow = async (emit: Emit): Promise<void> => {
      for await (const tree of cache) {
        if (tree !== last) emit("changed", { revision: tree.revision, reset: tree.generation !== last.generation });
        last = tree;
      }
    };
    return open({ value: cache, close: () => cache.close(), follow });
  },
  async snapshot({ handle, min_revision }) {
    const cache = valueOf(handle) as Cache;
    const tree = min_revision === undefined ? cache.tree : await cache.waitUntil(BigInt(min_revision));
    return { revision: tree.revision, kvs: [...tree].map(kvOf), stale: cache.stale };
  },
  async service({ service, tags, prefer_zone }) {
    const value = await q().service(service, { tags, preferZone: prefer_zone });
    return open({ value, close: () => value.close() });
  },
  instances({ handle }) {
    const { instances, following } = valueOf(handle) as Service;
    return { ids: instances.map(({ id }) => id), following };
  },
  pick: ({ handle, count }) => ({ ids: Array.from({ length: count }, () => (valueOf(handle) as Service).pick().id) }),
  async close(request) {
    const handle = handles.get(request.handle);
    if (handle) handle.closing = true;
    await handle?.close();
    return {};
  },
  cancel({ call }) {
    waits.get(call)?.abort(CANCELLED);
    return {};
  },
};

async function serve(request: Request): Promise<void> {
  const { id } = request;
  let answer;
  try {
    const op = OPS[request.op];
    if (!op) throw new Error(`there is no op ${request.op}`);
    answer = await inRemoteSpan(request.traceparent, () => op(request));
  } catch (error) {
    if (error instanceof QuorateError && error.writeId) writeIds.set(id, error.writeId);
    return write(error === CANCELLED ? { id, cancelled: true } : { id, error: errorOf(error) });
  }
  write({ id, ...answer });
  const handle = answer["handle"] as number;
  const opened = handles.get(handle);
  if (!opened) return;
  const emit: Emit = (event, fields) => {
    if (LAST_EVENTS.has(event)) opened.ended = true;
    write({ handle, event, ...fields });
  };
  try {
    await opened.follow?.(emit);
  } catch (error) {
    emit("error", { error: errorOf(error) });
  }
}

for await (const line of createInterface({ input: process.stdin })) void serve(JSON.parse(line) as Request);
finishWorks();
await disconnect();
