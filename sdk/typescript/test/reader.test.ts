// A configuration as a reader, at a scripted member.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { fromBinary } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { connect, type ConnectOptions } from "quorate";
import { z } from "zod";

import { encode } from "../src/encoding.js";
import { StatusResponseSchema } from "../src/gen/quorate/v1/admin_pb.js";
import { type ReadRequest, ReadRequestSchema, ReadResponseSchema } from "../src/gen/quorate/v1/config_pb.js";
import { WatchResponseSchema } from "../src/gen/quorate/v1/watch_pb.js";
import { Inbox } from "../src/inbox.js";
import { scriptOf } from "../src/reader.js";
import { deferred, ignore } from "../src/time.js";
import { PATIENT } from "./support.js";

type Stream = grpc.ServerDuplexStream<Buffer, Buffer>;

const header = { revision: 1n, clusterId: 1n };
const sizeIs = (size: string, modRevision = 0n) => [
  { kv: { key: Buffer.from("/c/size"), value: Buffer.from(size), modRevision } },
];

/** Opens a configuration with the size 1. The member sends nothing else by itself, except signs of life. */
async function startReader(options: ConnectOptions = {}) {
  const server = new grpc.Server();
  const same = (bytes: Buffer): Buffer => bytes;
  const streams: { watch?: Stream; read?: Stream } = {};
  const reports = new Inbox<ReadRequest>();
  const offer = (candidateId: bigint, size?: string, validMs = 600_000n): unknown =>
    streams.read?.write(
      encode(ReadResponseSchema, { header, candidateId, changes: size ? sizeIs(size) : [], validMs }),
    );
  const status: grpc.handleUnaryCall<Buffer, Buffer> = (_, reply) =>
    reply(null, encode(StatusResponseSchema, { apiLevel: 1, appliedIndex: 1n }));
  const watch = (stream: Stream): void => {
    streams.watch = stream;
    const snapshot = { header, watchId: 1n, created: true, snapshot: true, events: sizeIs("1", 1n) };
    stream.once("data", () => stream.write(encode(WatchResponseSchema, snapshot)));
  };
  const read = (stream: Stream): void => {
    streams.read = stream;
    offer(0n);
    stream.on("data", (bytes: Buffer) => {
      const report = fromBinary(ReadRequestSchema, bytes);
      reports.push(report);
      if (report.leaving) stream.end();
    });
  };
  server.register("/quorate.v1.Admin/Status", status, same, same, "unary");
  server.register("/quorate.v1.Watch/Watch", watch, same, same, "bidi");
  server.register("/quorate.v1.Config/Read", read, same, same, "bidi");
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  const idle = setInterval(() => {
    for (const stream of [streams.watch, streams.read]) if (stream?.writable) stream.write(Buffer.alloc(0));
  }, 200);

  const [warnings, sizes]: [string[], number[]] = [[], []];
  const logger = { warn: (message: string) => warnings.push(message) };
  const q = await connect({ ...PATIENT, env: {}, endpoints: `127.0.0.1:${port}`, reader: "r", logger, ...options });
  const config = await q.config("/c", z.object({ size: z.int() }));
  config.onChange(({ size }) => sizes.push(size));
  const report = async (): Promise<ReadRequest> => (await reports.next()).value ?? assert.fail();
  const until = async (matches: (state: ReadRequest) => boolean): Promise<ReadRequest> => {
    const state = await report();
    return matches(state) ? state : until(matches);
  };
  const verdict = (id: bigint): Promise<ReadRequest> => until(({ candidateId }) => candidateId === id);
  const write = (size: string, revision: bigint): unknown =>
    streams.watch?.write(encode(WatchResponseSchema, { header, watchId: 1n, events: sizeIs(size, revision) }));
  const stop = async (): Promise<void> => {
    await q.close();
    clearInterval(idle);
    server.forceShutdown();
  };
  const first = await report();
  return {
    q,
    config,
    streams,
    first,
    report,
    until,
    verdict,
    offer,
    write,
    warnings,
    sizes,
    [Symbol.asyncDispose]: stop,
  };
}

test("a reader reports its verdict on each tree, without values", async () => {
  await using r = await startReader();
  assert.deepEqual([r.first.path, r.first.name, r.first.revision], ["/c", "r", 1n]);
  r.write("1", 2n);
  assert.equal((await r.report()).revision, 2n);
  r.write("hunter2", 3n);
  const { revision, refusedRevision, fault } = await r.report();
  assert.deepEqual([revision, refusedRevision], [2n, 3n]);
  assert.equal(fault, "the parser refuses the configuration; check /c/size");
});

test("a candidate expires, returns with a late prolongation, and becomes the tree without another change", async () => {
  await using r = await startReader();
  r.offer(7n, "2");
  await r.verdict(7n);
  r.offer(7n, "", 1n);
  await r.verdict(0n);
  r.offer(7n);
  await r.verdict(7n);
  assert.deepEqual([r.config.value, r.config.isCandidate], [{ size: 2 }, true]);
  r.write("2", 2n);
  await r.report();
  r.offer(0n);
  await r.report();
  assert.deepEqual([r.sizes, r.config.isCandidate], [[1, 2, 1, 2], false]);
});

test("an invalid candidate is logged once, and a closing client says that it leaves", async () => {
  await using r = await startReader();
  r.offer(7n, "hunter2");
  assert.match((await r.report()).candidateFault, /check \/c\/size$/);
  r.write("3", 2n);
  await r.report();
  assert.deepEqual([r.sizes, r.config.isCandidate, r.config.error], [[1, 3], false, undefined]);
  assert.deepEqual(r.warnings, ["refused candidate for /c: the parser refuses the configuration; check /c/size"]);
  await r.q.close();
  const { leaving, candidateId } = await r.report();
  assert.deepEqual([leaving, candidateId], [true, 7n]);
});

test("a reader names its program and its script", async () => {
  await using named = await startReader({ program: "orders" });
  await using plain = await startReader({ reader: undefined });
  assert.deepEqual([named.first.program, named.first.hasDefaultName], ["orders", false]);
  assert.deepEqual([plain.first.program, plain.first.hasDefaultName], ["", true]);
  assert.deepEqual([plain.first.executable, plain.first.pulse], ["reader.test.js", 1n]);
  assert.equal(scriptOf({ argv: ["node", "/hunter2"], execArgv: ["-e", "main()"] }), "");
  assert.equal(scriptOf({ argv: ["node", "-"], execArgv: [] }), "");
});

test("a candidate has a pulse but no verdict until each listener has returned or is removed", async () => {
  await using r = await startReader();
  const applied = deferred();
  r.config.onChange(({ size }) => size === 2 && applied.promise);
  const remove = r.config.onChange(({ size }) => size === 3 && deferred().promise);
  for (const [id, pulse, release] of [
    [2n, 2n, () => applied.resolve()],
    [3n, 4n, remove],
  ] as const) {
    for (const expected of [pulse, pulse + 1n]) {
      r.offer(id, String(id));
      const state = await r.report();
      assert.deepEqual([state.pulse, state.candidateId], [expected, 0n]);
    }
    release();
    assert.equal((await r.verdict(id)).candidateFault, "");
  }
});

test("an exception or a rejection of a listener refuses the candidate, and only its type is reported", async () => {
  class PoolError extends Error {}
  const errors: Error[] = [];
  await using r = await startReader({ onError: (error) => errors.push(error) });
  r.config.onChange(({ size }) => {
    if (size === 2) throw new RangeError("hunter2");
    return size === 3 && Promise.reject(new PoolError("hunter2"));
  });
  r.offer(7n, "2");
  assert.equal((await r.verdict(7n)).candidateFault, "a listener has thrown RangeError");
  r.offer(8n, "3");
  assert.equal((await r.verdict(8n)).candidateFault, "a listener has thrown PoolError");
  assert.deepEqual([r.sizes, r.config.isCandidate, errors.length], [[1, 2, 1, 3, 1], false, 2]);
});

test("a late failure with an earlier value does not refuse the candidate", async () => {
  await using r = await startReader({ onError: ignore });
  const gate = deferred();
  r.config.onChange(({ size }) => size === 1 && gate.promise.then(() => assert.fail()));
  r.offer(7n, "2");
  await r.report();
  gate.resolve();
  assert.equal((await r.verdict(7n)).candidateFault, "");
});

test("a program refuses an accepted candidate, which stays refused after it has expired", async () => {
  await using r = await startReader();
  r.config.refuse("there is no candidate");
  r.offer(7n, "2");
  assert.equal((await r.verdict(7n)).candidateFault, "");
  r.config.refuse("no pool");
  r.config.refuse("a second reason");
  assert.deepEqual([r.config.value, r.config.isCandidate], [{ size: 1 }, false]);
  assert.equal((await r.report()).candidateFault, "no pool");
  r.offer(7n, "", 1n);
  await r.verdict(0n);
  r.offer(7n);
  assert.equal((await r.verdict(7n)).candidateFault, "no pool");
  assert.deepEqual([r.sizes, r.warnings], [[1, 2, 1], ["refused candidate for /c: no pool"]]);

  r.offer(8n, "2");
  assert.equal((await r.verdict(8n)).candidateFault, "");
  r.config.refuse("");
  await r.q.close();
  assert.equal((await r.until(({ leaving }) => leaving)).candidateFault, "the program has given no reason");
});

test("a reader opens a broken stream again, but not soon after a denial, and the program notices neither", async () => {
  await using r = await startReader();
  r.streams.read?.emit("error", { code: grpc.status.UNAVAILABLE });
  assert.equal((await r.report()).session, r.first.session);
  r.streams.read?.emit("error", { code: grpc.status.PERMISSION_DENIED });
  assert.equal(await Promise.race([r.report(), sleep(1000)]), undefined);
  assert.deepEqual([r.warnings, r.config.stale, r.q.state], [[], false, "connected"]);
});
