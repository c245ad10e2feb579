// The outcome of writes at a scripted member, and errors that name what is wrong with an endpoint.

import assert from "node:assert/strict";
import { test } from "node:test";
import { promisify } from "node:util";

import { fromBinary } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import { connect } from "quorate";

import { encode } from "../src/connection.js";
import { StatusResponseSchema } from "../src/gen/quorate/v1/admin_pb.js";
import { type PutRequest, PutRequestSchema, PutResponseSchema } from "../src/gen/quorate/v1/kv_pb.js";
import { deferred } from "../src/time.js";
import { failureOf, PATIENT } from "./support.js";

type Script = (reply: grpc.sendUnaryData<Buffer>) => void;

/** Serves `Admin.Status`, and gives each put to the next script. Without scripts, it is some other gRPC server. */
async function startServer(...scripts: Script[]) {
  const server = new grpc.Server();
  const same = (bytes: Buffer): Buffer => bytes;
  const serve = (method: string, handler: grpc.handleUnaryCall<Buffer, Buffer>): unknown =>
    server.register(`/quorate.v1.${method}`, handler, same, same, "unary");
  const puts: PutRequest[] = [];
  if (scripts.length > 0) {
    serve("Admin/Status", (_, reply) => reply(null, encode(StatusResponseSchema, { apiLevel: 1, appliedIndex: 1n })));
    serve("Kv/Put", ({ request }, reply) => {
      puts.push(fromBinary(PutRequestSchema, request));
      scripts.shift()?.(reply);
    });
  }
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  const options = { ...PATIENT, env: {}, endpoints: `127.0.0.1:${port}` };
  return { options, puts, [Symbol.dispose]: () => server.forceShutdown() };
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
  assert.deepEqual(server.puts[1], server.puts[0]);
});

test("a right that ends between two attempts leaves the outcome unknown", async () => {
  using server = await startServer(deny, breakOff, deny);
  await using q = await connect(server.options);
  const [once, twice] = [await failureOf(q.put("/k", "v")), await failureOf(q.put("/k", "v"))];
  assert.deepEqual([once.reason, once.kind, once.happened], ["PERMISSION_DENIED", "fix_request", "no"]);
  assert.deepEqual([twice.reason, twice.kind, twice.happened], ["PERMISSION_DENIED", "retry_same_id", "unknown"]);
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

test("another gRPC server is named as the wrong endpoint", async () => {
  using server = await startServer();
  const { message } = await failureOf(connect(server.options));
  assert.equal(message, `${server.options.endpoints} is not the client port of a Quorate member`);
});
