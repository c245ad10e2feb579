// Health reports and the choice of an instance: the parts that the conformance suite does not reach.

import assert from "node:assert/strict";
import { test } from "node:test";
import { promisify } from "node:util";

import * as grpc from "@grpc/grpc-js";
import { connect } from "quorate";

import { encode } from "../src/encoding.js";
import { StatusResponseSchema } from "../src/gen/quorate/v1/admin_pb.js";
import { WatchServiceResponseSchema } from "../src/gen/quorate/v1/discovery_pb.js";
import { q } from "./shared.js";
import { failureOf, first, PATIENT } from "./support.js";

/** With this TTL, no heartbeat tells a registration that it was replaced. */
const LONG = { ttlMs: 3_600_000, drainMs: 0 };

test("a report leaves a successor alone", async () => {
  const key = "/services/replaced/a";
  const instance = { service: "replaced", id: "a", address: "127.0.0.1", port: 1 };
  await using old = await q.register(instance, LONG);
  await q.delete(key);
  await using successor = await q.register(instance, LONG);
  const before = await q.get(key);
  old.onState(() => old.close());
  assert.equal((await failureOf(old.report("critical"))).happened, "unknown");
  await old.close();
  assert.deepEqual(await q.get(key), before);
  assert.equal(successor.state, "registered");
});

test("a report resolves when the cluster has it", async () => {
  await using me = await q.register({ service: "reports", id: "a", address: "127.0.0.1", port: 1 }, LONG);
  await assert.rejects(me.report("critical", { note: "ä".repeat(513) }), {
    kind: "fix_request",
    message: /1024 bytes/,
  });
  await Promise.all([me.report("warning"), me.report("passing"), me.report("critical", { note: "the disk is full" })]);
  assert.match((await q.get("/services/reports/a"))?.text ?? "", /the disk is full/);
});

test("a standby keeps its report until it takes over", async () => {
  const instance = { service: "standby", id: "a", address: "127.0.0.1", port: 1 };
  const worker = await q.register(instance, LONG);
  await using standby = await q.register(instance, LONG);
  await standby.report("warning", { note: "warming up" });
  using stored = await q.cache("/services/standby");
  await worker.close();
  await first(stored, (tree) => /warming up/.test(tree.text("/services/standby/a") ?? ""));
});

test("an aborted report has an unknown outcome", async () => {
  await using me = await q.register({ service: "aborted", id: "a", address: "127.0.0.1", port: 1 }, LONG);
  const stop = new AbortController();
  const report = me.report("critical", { signal: stop.signal });
  stop.abort();
  assert.equal((await failureOf(report)).happened, "unknown");
});

test("expired instances are not preferred", async (t) => {
  // A member lists expired instances only after a large outage, so this test has a scripted one.
  const changed = [
    { id: "east-expired", zone: "east", expired: true },
    { id: "west-expired", zone: "west", expired: true },
    { id: "west-live", zone: "west" },
  ];
  const status: grpc.handleUnaryCall<Buffer, Buffer> = (_, reply) =>
    reply(null, encode(StatusResponseSchema, { apiLevel: 1, appliedIndex: 1n }));
  const watch: grpc.handleServerStreamingCall<Buffer, Buffer> = (call) =>
    void call.write(
      encode(WatchServiceResponseSchema, { header: { revision: 1n }, snapshot: true, protected: true, changed }),
    );
  const same = (bytes: Buffer): Buffer => bytes;
  const server = new grpc.Server();
  t.after(() => server.forceShutdown());
  server.register("/quorate.v1.Admin/Status", status, same, same, "unary");
  server.register("/quorate.v1.Discovery/Watch", watch, same, same, "serverStream");
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  await using client = await connect({ endpoints: `127.0.0.1:${port}`, env: {}, ...PATIENT });
  const picksIn = async (preferZone: string): Promise<string[]> => {
    using service = await client.service("orders", { preferZone });
    return [...new Set(Array.from({ length: 200 }, () => service.pick().id))].sort();
  };
  assert.deepEqual(await picksIn("east"), ["west-live"]);
  assert.deepEqual(await picksIn("west"), ["west-live"]);
});
