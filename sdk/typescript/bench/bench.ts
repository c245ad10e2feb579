// Compares a put through the library with that of the bare stub, and counts the streams that renew 1 000 locks.

import assert from "node:assert/strict";
import { mock } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import * as grpc from "@grpc/grpc-js";
import type { Client } from "quorate";
import { startMember } from "quorate/testing";

import { type PutRequest, PutRequestSchema, PutResponseSchema } from "../src/gen/quorate/v1/kv_pb.js";

const WARM_UP_PUTS = 2000;
const PUTS = 3000;
const LOCKS = 1000;
const LOCKS_AT_ONCE = 50;
const TTL_MS = 10_000;
const VALUE = "x".repeat(100);

/** A put without a write id, a deadline or retries. */
function barePut(stub: grpc.Client, key: string): Promise<unknown> {
  const request = create(PutRequestSchema, { key: Buffer.from(key), value: Buffer.from(VALUE) });
  const encode = (put: PutRequest): Buffer => Buffer.from(toBinary(PutRequestSchema, put));
  const decode = (bytes: Buffer): unknown => fromBinary(PutResponseSchema, bytes);
  return new Promise((resolve, reject) => {
    stub.makeUnaryRequest("/quorate.v1.Kv/Put", encode, decode, request, (error, answer) =>
      error ? reject(error) : resolve(answer),
    );
  });
}

function median(times: number[]): number {
  return times.toSorted((a, b) => a - b)[times.length >> 1] ?? NaN;
}

async function comparePuts(q: Client, endpoint: string): Promise<void> {
  const stub = new grpc.Client(endpoint, grpc.credentials.createInsecure(), { "grpc.enable_http_proxy": 0 });
  const library = { put: () => q.put("/bench/library", VALUE), times: new Array<number>() };
  const bare = { put: () => barePut(stub, "/bench/stub"), times: new Array<number>() };
  for (let i = -WARM_UP_PUTS; i < PUTS; i++) {
    // The order alternates, so that both meet the same load of the machine.
    for (const { put, times } of i % 2 === 0 ? [library, bare] : [bare, library]) {
      const began = performance.now();
      await put();
      if (i >= 0) times.push(performance.now() - began);
    }
  }
  stub.close();
  const [libraryMs, bareMs] = [median(library.times), median(bare.times)];
  console.log(`put, median of ${PUTS}: library ${libraryMs.toFixed(3)} ms, bare stub ${bareMs.toFixed(3)} ms`);
  console.log(`ratio ${(libraryMs / bareMs).toFixed(2)} (goal: at most 1.3)`);
}

async function holdLocks(q: Client): Promise<void> {
  const streams = mock.method(grpc.Client.prototype, "makeBidiStreamRequest");
  const guards = [];
  for (let held = 0; held < LOCKS; held += LOCKS_AT_ONCE) {
    const names = Array.from({ length: LOCKS_AT_ONCE }, (_, i) => `bench-${held + i}`);
    guards.push(...(await Promise.all(names.map((name) => q.lock(name, { ttlMs: TTL_MS })))));
  }
  // Only renewals keep a lock for longer than its TTL.
  await sleep(TTL_MS * 1.2);
  for (const guard of guards) guard.check();
  const count = streams.mock.calls.filter((call) => call.arguments[0].endsWith("/KeepAlive")).length;
  console.log(`${guards.length} locks held for longer than their TTL; streams for renewals: ${count}`);
  assert.equal(count, 1);
}

await using member = await startMember();
const q = await member.connect({ timeoutMs: 30_000 });
await comparePuts(q, member.endpoint);
await holdLocks(q);
