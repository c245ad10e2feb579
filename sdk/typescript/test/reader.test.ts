// A configuration as a reader, at a scripted member.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { fromBinary } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { connect } from "quorate";
import { z } from "zod";

import { encode } from "../src/connection.js";
import { StatusResponseSchema } from "../src/gen/quorate/v1/admin_pb.js";
import { type ReadRequest, ReadRequestSchema, ReadResponseSchema } from "../src/gen/quorate/v1/config_pb.js";
import { WatchResponseSchema } from "../src/gen/quorate/v1/watch_pb.js";
import { Inbox } from "../src/inbox.js";
import { PATIENT } from "./support.js";

type Stream = grpc.ServerDuplexStream<Buffer, Buffer>;

const header = { revision: 1n, clusterId: 1n };
const sizeIs = (size: string, modRevision = 0n) => [
  { kv: { key: Buffer.from("/c/size"), value: Buffer.from(size), modRevision } },
];

/** Opens a configuration with the size 1. The member sends nothing else by itself, except signs of life. */
async function startReader() {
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
  const q = await connect({ ...PATIENT, env: {}, endpoints: `127.0.0.1:${port}`, reader: "r", logger });
  const config = await q.config("/c", z.object({ size: z.int() }));
  config.onChange(({ size }) => sizes.push(size));
  const report = async (): Promise<ReadRequest> => (await reports.next()).value ?? assert.fail();
  const write = (size: string, revision: bigint): unknown =>
    streams.watch?.write(encode(WatchResponseSchema, { header, watchId: 1n, events: sizeIs(size, revision) }));
  const stop = async (): Promise<void> => {
    await q.close();
    clearInterval(idle);
    server.forceShutdown();
  };
  const first = await report();
  return { q, config, streams, first, report, offer, write, warnings, sizes, [Symbol.asyncDispose]: stop };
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
  r.offer(7n, "2", 50n);
  assert.deepEqual([(await r.report()).candidateId, (await r.report()).candidateId], [7n, 0n]);
  r.offer(7n);
  await r.report();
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

test("a reader opens a broken stream again, but not soon after a denial, and the program notices neither", async () => {
  await using r = await startReader();
  r.streams.read?.emit("error", { code: grpc.status.UNAVAILABLE });
  assert.equal((await r.report()).session, r.first.session);
  r.streams.read?.emit("error", { code: grpc.status.PERMISSION_DENIED });
  assert.equal(await Promise.race([r.report(), sleep(1000)]), undefined);
  assert.deepEqual([r.warnings, r.config.stale, r.q.state], [[], false, "connected"]);
});
