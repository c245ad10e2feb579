// `quorate:///SERVICE` as the target of a real channel of grpc-js.

import assert from "node:assert/strict";
import { test } from "node:test";
import { promisify } from "node:util";

import * as grpc from "@grpc/grpc-js";

import { deferred } from "../src/time.js";
import { member, q } from "./shared.js";
import { PATIENT } from "./support.js";

const PATH = "/test.Names/Name";
const encode = (text: string): Buffer => Buffer.from(text);
const decode = (bytes: Buffer): string => bytes.toString();

/** Starts a server that answers with its id, and registers it. */
async function startInstance(service: string, id: string, tags: string[]) {
  const server = new grpc.Server();
  const answer: grpc.handleUnaryCall<string, string> = (_, reply) => reply(null, id);
  server.register(PATH, answer, encode, decode, "unary");
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  const registration = await q.register(
    { service, id, address: "127.0.0.1", port, tags },
    { ttlMs: 600_000, drainMs: 0 },
  );
  return { registration, [Symbol.asyncDispose]: () => registration.close().finally(() => server.forceShutdown()) };
}

function channelTo(target: string, options: grpc.ChannelOptions = q.channelOptions()) {
  const client = new grpc.Client(target, grpc.credentials.createInsecure(), options);
  const call = (waitForReady = false): Promise<string> =>
    new Promise((resolve, reject) => {
      const [metadata, deadline] = [new grpc.Metadata({ waitForReady }), Date.now() + PATIENT.timeoutMs];
      client.makeUnaryRequest(PATH, encode, decode, "who?", metadata, { deadline }, (error, id) =>
        error ? reject(error) : resolve(id ?? ""),
      );
    });
  const untilIdle = async (): Promise<void> => {
    const channel = client.getChannel();
    for (let state; (state = channel.getConnectivityState(false)) !== grpc.connectivityState.IDLE;) {
      await promisify(channel.watchConnectivityState.bind(channel))(state, Date.now() + PATIENT.timeoutMs);
    }
  };
  return { call, untilIdle, [Symbol.dispose]: () => client.close() };
}

/** Calls until four answers in a row are from exactly these instances. */
async function untilServedBy(call: () => Promise<string>, ids: string): Promise<void> {
  for (;;) {
    const answers = [await call(), await call(), await call(), await call()];
    assert.ok(!answers.includes("old"), "an instance without the tag has answered");
    if ([...new Set(answers)].sort().join() === ids) return;
  }
}

test("calls go in turn to the instances with the tag, and follow their changes", async () => {
  await using old = await startInstance("names", "old", []);
  await using a = await startInstance("names", "a", ["v2"]);
  using channel = channelTo("quorate:///names?tag=v2");
  assert.equal(await channel.call(), "a");
  await using b = await startInstance("names", "b", ["v2"]);
  await untilServedBy(channel.call, "a,b");
  await a.registration.report("critical");
  await untilServedBy(channel.call, "b");
});

test("a channel that was idle keeps its instances during an outage, and then follows again", async () => {
  await using a = await startInstance("idle", "a", []);
  const outage = deferred();
  await using client = await member.connect({ timeoutMs: 2000, logger: { warn: () => outage.resolve() } });
  using channel = channelTo("quorate:///idle", { ...client.channelOptions(), "grpc.client_idle_timeout_ms": 1000 });
  assert.equal(await channel.call(true), "a");
  await channel.untilIdle();
  process.kill(member.pid, "SIGSTOP");
  try {
    assert.equal(await channel.call(), "a");
    // By then, the first attempt to load the service has failed.
    await Promise.all([outage.promise, assert.rejects(client.get("/k", { timeoutMs: 4000 }))]);
    assert.equal(await channel.call(), "a");
  } finally {
    process.kill(member.pid, "SIGCONT");
  }
  await using b = await startInstance("idle", "b", []);
  await untilServedBy(channel.call, "a,b");
});

test("a call to an empty service fails or waits, as its caller chooses", async () => {
  using channel = channelTo("quorate:///empty");
  await assert.rejects(channel.call(), /quorate:\/\/\/empty: the service has no healthy instance/);
  const waiting = channel.call(true);
  await using late = await startInstance("empty", "late", []);
  assert.equal(await waiting, "late");
  await late.registration.close();
  await assert.rejects(async () => {
    for (;;) await channel.call();
  }, /no healthy instance/);
});

test("a wrong target or missing options fail the call with the cause", async () => {
  using misspelled = channelTo("quorate:///names?tags=v2");
  await assert.rejects(misspelled.call(), /the field tags; only tag and zone exist/);
  using invalid = channelTo("quorate:///No_Service!");
  await assert.rejects(invalid.call(), /cannot resolve quorate:\/\/\/No_Service!: .*service/);
  using unbound = channelTo("quorate:///names", { "grpc.enable_http_proxy": 0 });
  await assert.rejects(unbound.call(), /pass client.channelOptions\(\)/);
});
