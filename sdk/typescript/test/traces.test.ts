// The three jobs under the automatic instrumentation of gRPC, with a member that sends its spans to a small receiver.

import { exporter } from "./traced.js";

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { promisify } from "node:util";

import { trace } from "@opentelemetry/api";
import type { Client } from "quorate";
import { startMember } from "quorate/testing";
import * as grpc from "@grpc/grpc-js";

import { Inbox } from "../src/inbox.js";
import { deferred, ignore } from "../src/time.js";
import { PATIENT } from "./support.js";

interface MemberSpan {
  name: string;
  traceId: string;
  parentSpanId: string;
}

const PATH = "/test.Echo/Echo";
const same = (bytes: Buffer): Buffer => bytes;
const currentSpan = (): string | undefined => trace.getActiveSpan()?.spanContext().spanId;

/** Receives OTLP as JSON, which members send. */
async function startReceiver(t: TestContext): Promise<{ url: string; spans: Inbox<MemberSpan> }> {
  const spans = new Inbox<MemberSpan>();
  const server = createServer((request, response) => {
    json(request).then((body) => {
      const { resourceSpans } = body as { resourceSpans: { scopeSpans: { spans: MemberSpan[] }[] }[] };
      for (const scope of resourceSpans.flatMap((each) => each.scopeSpans)) scope.spans.forEach((s) => spans.push(s));
      response.end("{}");
    }, ignore);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, spans };
}

/** Registers a server and calls it by name. Returns the current span of the health function. */
async function callByName(t: TestContext, q: Client): Promise<string | undefined> {
  const server = new grpc.Server();
  t.after(() => server.forceShutdown());
  const echo: grpc.handleUnaryCall<Buffer, Buffer> = (call, reply) => reply(null, call.request);
  server.register(PATH, echo, same, same, "unary");
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  const inHealth = deferred<string | undefined>();
  const options = { ttlMs: 600_000, drainMs: 0, health: () => inHealth.resolve(currentSpan()) };
  await using me = await q.register({ service: "echo", id: "a", port }, options);
  const client = new grpc.Client("quorate:///echo", grpc.credentials.createInsecure(), q.channelOptions());
  t.after(() => client.close());
  const answer = await new Promise((resolve) => {
    client.makeUnaryRequest(PATH, same, same, Buffer.from("hi"), (error, bytes) => resolve(error ?? String(bytes)));
  });
  assert.equal(answer, "hi");
  return await inHealth.promise;
}

test("the three jobs are one trace with the member's spans, and background work has no spans", async (t) => {
  const receiver = await startReceiver(t);
  await using member = await startMember({ ...PATIENT, args: ["--trace-url", receiver.url, "--trace-percent", "0"] });
  const { root, inWork } = await trace.getTracer("test").startActiveSpan("jobs", async (span) => {
    await using q = await member.connect(PATIENT);
    await q.put("/config/pool", "20");
    const config = await q.config("/config/pool", String);
    const inListener = await new Promise((resolve) => config.onChange(() => resolve(currentSpan())));
    assert.deepEqual([config.value, inListener, await callByName(t, q)], ["20", undefined, undefined]);
    const inWork = await q.withLock("backup", { ttlMs: 600_000 }, currentSpan);
    const guards = [await q.lock("first", { ttlMs: 600_000 }), await q.lock("second", { ttlMs: 600_000 })];
    for (const guard of guards) await guard.release();
    assert.equal(currentSpan(), span.spanContext().spanId);
    span.end();
    return { root: span.spanContext(), inWork };
  });

  const spans = exporter.getFinishedSpans();
  assert.deepEqual([...new Set(spans.map((span) => span.spanContext().traceId))], [root.traceId]);
  const nameOf = (id: string | undefined) => spans.find((span) => span.spanContext().spanId === id)?.name;
  assert.equal(nameOf(inWork), "quorate.lock.hold");
  const own = spans.filter(({ name }) => name.includes("quorate."));
  assert.deepEqual(
    new Set(own.map(({ name, parentSpanContext }) => `${String(nameOf(parentSpanContext?.spanId))} > ${name}`)),
    new Set([
      "jobs > grpc.quorate.v1.Kv/Put",
      "jobs > quorate.lock.wait",
      "quorate.lock.wait > grpc.quorate.v1.Lock/Acquire",
      "jobs > quorate.lock.hold",
      "quorate.lock.hold > grpc.quorate.v1.Lease/Revoke",
    ]),
  );
  assert.ok(spans.some(({ name }) => name === `grpc.${PATH.slice(1)}`));

  for (const missing = new Set(["Put", "Acquire", "Revoke"]); missing.size > 0;) {
    const { name, traceId, parentSpanId } = (await receiver.spans.next()).value ?? assert.fail("no span");
    const method = name.replace(/.*\//, "");
    if (!missing.delete(method)) continue;
    assert.equal(traceId, root.traceId);
    assert.match(nameOf(parentSpanId) ?? "", new RegExp(`/${method}$`));
  }
});

test("the work of a leader is outside of the trace that has started it", async () => {
  await using member = await startMember(PATIENT);
  const q = await member.connect({ ...PATIENT, logger: { warn: ignore } });
  await trace.getTracer("test").startActiveSpan("start", async (span) => {
    assert.equal(await q.lead("leader", "", { ttlMs: 600_000 }, () => currentSpan() ?? "no span"), "no span");
    assert.equal(currentSpan(), span.spanContext().spanId);
    span.end();
  });
});
