// The outcome of writes at a scripted member, and errors that name what is wrong with an endpoint.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { promisify } from "node:util";

import { fromBinary } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { connect } from "quorate";

import { encode } from "../src/encoding.js";
import { StatusResponseSchema } from "../src/gen/quorate/v1/admin_pb.js";
import { PutRequestSchema, PutResponseSchema } from "../src/gen/quorate/v1/kv_pb.js";
import { deferred, ignore } from "../src/time.js";
import { failureOf, PATIENT } from "./support.js";

type Script = (reply: grpc.sendUnaryData<Buffer>) => void;

/** Serves `Admin.Status`, and gives each write to the next script. Without scripts, it is some other gRPC server. */
async function startServer(...scripts: Script[]) {
  const server = new grpc.Server();
  const same = (bytes: Buffer): Buffer => bytes;
  const serve = (method: string, handler: grpc.handleUnaryCall<Buffer, Buffer>): unknown =>
    server.register(`/quorate.v1.${method}`, handler, same, same, "unary");
  const requests: Buffer[] = [];
  const peers: string[] = [];
  if (scripts.length > 0) {
    serve("Admin/Status", (_, reply) => reply(null, encode(StatusResponseSchema, { apiLevel: 1, appliedIndex: 1n })));
    serve("Kv/Put", (call, reply) => {
      requests.push(call.request);
      peers.push(call.getPeer());
      scripts.shift()?.(reply);
    });
  }
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  const options = { ...PATIENT, env: {}, endpoints: `127.0.0.1:${port}` };
  return { options, requests, peers, [Symbol.dispose]: () => server.forceShutdown() };
}

const succeed: Script = (reply) => reply(null, encode(PutResponseSchema, { header: { revision: 7n } }));
const breakOff: Script = (reply) => reply({ code: grpc.status.UNAVAILABLE });
const deny: Script = (reply) => reply({ code: grpc.status.PERMISSION_DENIED });

test("the abort of a sent write gives an id with which the caller can repeat it", async () => {
  const stop = new AbortController();
  using server = await startServer(() => stop.abort(), succeed);
  await using q = await connect(server.options);
  const { kind, happened, cause, writeId } = await failureOf(q.put("/k", "v", { signal: stop.signal }));
  assert.deepEqual([kind, happened, cause], ["retry_same_id", "unknown", stop.signal.reason]);
  assert.equal((await q.put("/k", "v", { writeId })).revision, 7n);
  const [sent, repeated] = server.requests.map((bytes) => fromBinary(PutRequestSchema, bytes));
  assert.equal(sent?.id?.sequence, writeId?.sequence);
  assert.deepEqual(repeated, sent);
});

test("an unanswered write is repeated on a new connection, because one address may be a balancer", async () => {
  using server = await startServer(ignore, succeed);
  await using q = await connect(server.options);
  assert.equal((await q.put("/k", "v", { timeoutMs: 10_000 })).revision, 7n);
  assert.equal(new Set(server.peers).size, 2);
});

test("a right that ends between two attempts leaves the outcome unknown", async () => {
  using server = await startServer(deny, breakOff, deny);
  await using q = await connect(server.options);
  const [direct, repeated] = [await failureOf(q.put("/k", "v")), await failureOf(q.put("/k", "v"))];
  assert.deepEqual([direct.reason, direct.kind, direct.happened], ["PERMISSION_DENIED", "fix_request", "no"]);
  assert.deepEqual(
    [repeated.reason, repeated.kind, repeated.happened],
    ["PERMISSION_DENIED", "retry_same_id", "unknown"],
  );
});

test("closing the client leaves the outcome of a sent write unknown", async () => {
  const arrived = deferred();
  using server = await startServer(() => arrived.resolve());
  const q = await connect(server.options);
  const put = failureOf(q.put("/k", "v"));
  await arrived.promise;
  await q.close();
  const { kind, happened } = await put;
  assert.deepEqual([kind, happened], ["give_up", "unknown"]);
});

test("a call leaves the program's stack traces on, and its error has one", async () => {
  using server = await startServer(deny);
  const limit = Error.stackTraceLimit;
  await using q = await connect(server.options);
  assert.match((await failureOf(q.put("/k", "v"))).stack ?? "", /\n +at /);
  assert.equal(Error.stackTraceLimit, limit);
});

test("TLS to a server that speaks plain text is named as the cause", async () => {
  await using server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const endpoints = `https://127.0.0.1:${(server.address() as AddressInfo).port}`;
  assert.match((await failureOf(connect({ ...PATIENT, env: {}, endpoints }))).message, /speaks plain text/);
});

test("another gRPC server is named as the wrong endpoint", async () => {
  using server = await startServer();
  const { message } = await failureOf(connect(server.options));
  assert.equal(message, `${server.options.endpoints} is not the client port of a Quorate member`);
});
