// A canary with 1 % of the weight gets 1 % of the calls: by gRPC, by HTTP and from `pick()`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { type AddressInfo, createConnection, createServer as createTcpServer, type Socket } from "node:net";
import { test, type TestContext } from "node:test";
import { setImmediate } from "node:timers/promises";
import { isDeepStrictEqual, promisify } from "node:util";

import * as grpc from "@grpc/grpc-js";
import { ServiceDispatcher } from "quorate/undici";
import { request } from "undici";

import { deferred, ignore } from "../src/time.js";
import { member, q } from "./shared.js";
import { PATIENT, withLog } from "./support.js";

type Call = () => Promise<string> | string;
type Counts = Record<string, number>;

const PATH = "/test.Names/Name";
const encode = (text: string): Buffer => Buffer.from(text);
const decode = (bytes: Buffer): string => bytes.toString();

/** Starts a gRPC server that answers with its id. `peers` has one item for each connection that had a call. */
async function serve(t: TestContext, id: string, options: grpc.ServerOptions = {}, given = 0) {
  const server = new grpc.Server(options);
  t.after(() => server.forceShutdown());
  const peers = new Set<string>();
  const answer: grpc.handleUnaryCall<string, string> = (call, reply) => {
    peers.add(call.getPeer());
    reply(null, id);
  };
  server.register(PATH, answer, encode, decode, "unary");
  const port = await promisify(server.bindAsync.bind(server))(
    `127.0.0.1:${given}`,
    grpc.ServerCredentials.createInsecure(),
  );
  return { server, port, peers };
}

/** Listens in front of the server at `port`, and passes its connections on only after `open`. */
async function gateBefore(t: TestContext, port: number) {
  const [opened, sockets] = [deferred(), new Array<Socket>()];
  const gate = createTcpServer((socket) => {
    sockets.push(socket.on("error", ignore));
    void opened.promise.then(() => {
      const server = createConnection(port, "127.0.0.1").on("error", ignore);
      sockets.push(server);
      socket.pipe(server).pipe(socket);
    });
  });
  await once(gate.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    gate.close();
    for (const socket of sockets) socket.destroy();
  });
  return { port: (gate.address() as AddressInfo).port, reached: once(gate, "connection"), open: opened.resolve };
}

/** Stops the clock of the policy, so that a busy machine ends no wait. */
function stopClock(t: TestContext): void {
  const [real, now] = [performance.now.bind(performance), performance.now()];
  performance.now = () => now;
  t.after(() => (performance.now = real));
}

/** Starts a service whose stable instance is behind a gate. New channels share the ready connection to its canary. */
async function lateService(t: TestContext, name: string, stableWeight: number) {
  const [stable, canary] = [await serve(t, "stable"), await serve(t, "canary")];
  const gate = await gateBefore(t, stable.port);
  await putWeight(`${name}-canary/canary`, canary.port, 1);
  await putWeight(`${name}/canary`, canary.port, 1);
  await putWeight(`${name}/stable`, gate.port, stableWeight);
  assert.equal(await callerOf(t, `${name}-canary`)(), "canary");
  return gate;
}

/** Creates or changes the instance SERVICE/ID. */
async function putWeight(instance: string, port: number, weight: number): Promise<void> {
  await q.put(`/services/${instance}`, JSON.stringify({ address: "127.0.0.1", port, weight }));
}

/** A call that fails gives the name of its code. */
function callerOf(t: TestContext, service: string, options: grpc.ChannelOptions = q.channelOptions()): Call {
  const client = new grpc.Client(`quorate:///${service}`, grpc.credentials.createInsecure(), options);
  t.after(() => client.close());
  return () =>
    new Promise((resolve) => {
      client.makeUnaryRequest(PATH, encode, decode, "who?", (error, id) =>
        resolve(error ? grpc.status[error.code] : (id ?? "")),
      );
    });
}

async function count(calls: number, call: Call): Promise<Counts> {
  const counts: Counts = {};
  for (let i = 0; i < calls; i++) {
    const id = await call();
    counts[id] = (counts[id] ?? 0) + 1;
  }
  return counts;
}

/** Waits until 100 calls have these percentages. The next 1 000 calls must then have exactly the same. */
async function assertShares(call: Call, percent: Counts): Promise<void> {
  // A change in the middle of one round can give these percentages by chance, so two rounds must have them.
  for (let rounds = 0; rounds < 2;) rounds = isDeepStrictEqual(await count(100, call), percent) ? rounds + 1 : 0;
  const expected = Object.fromEntries(Object.entries(percent).map(([id, share]) => [id, 10 * share]));
  assert.deepEqual(await count(1000, call), expected);
}

test("a channel obeys the weights and their changes, and keeps its connections", async (t) => {
  const stable = await serve(t, "stable");
  const canary = await serve(t, "canary");
  await putWeight("weighted/stable", stable.port, 990);
  await putWeight("weighted/canary", canary.port, 10);
  const call = callerOf(t, "weighted");
  await assertShares(call, { stable: 99, canary: 1 });

  await putWeight("weighted/canary", canary.port, 330);
  await assertShares(call, { stable: 75, canary: 25 });

  // Two instances at one address add their weights.
  await putWeight("weighted/twin", canary.port, 660);
  await assertShares(call, { stable: 50, canary: 50 });
  assert.deepEqual([stable.peers.size, canary.peers.size], [1, 1]);

  // The instances stay registered, but have no ready connection.
  stable.server.forceShutdown();
  await assertShares(call, { canary: 100 });
  canary.server.forceShutdown();
  await assertShares(call, { UNAVAILABLE: 100 });
});

test("a new channel waits for a heavy instance that accepts late", async (t) => {
  const gate = await lateService(t, "late", 99);
  stopClock(t);
  const call = callerOf(t, "late");
  const calls = Array.from({ length: 100 }, async () => call());
  await gate.reached;
  gate.open();
  assert.equal((await Promise.all(calls)).filter((id) => id === "stable").length, 99);
});

test("a new channel waits one second for a heavy instance that never answers", async (t) => {
  await lateService(t, "silent", 99);
  const [call, began] = [callerOf(t, "silent"), performance.now()];
  assert.equal(await call(), "canary");
  assert.ok(performance.now() - began >= 1000);
});

test("a new channel waits neither for an equal weight, nor for an instance that has failed", async (t) => {
  await lateService(t, "equal", 1);
  const dead = await serve(t, "dead");
  dead.server.forceShutdown();
  await putWeight("equal/dead", dead.port, 99);
  stopClock(t);
  assert.deepEqual(await count(10, callerOf(t, "equal")), { canary: 10 });
});

test("a channel logs once that a connection fails, and once that it is ready again", async (t) => {
  const [client, log] = await withLog(member);
  const { server, port } = await serve(t, "a");
  await putWeight("logged/a", port, 1);
  const call = callerOf(t, "logged", { ...client.channelOptions(), "grpc.initial_reconnect_backoff_ms": 10 });
  assert.equal(await call(), "a");
  server.forceShutdown();
  while (log.length === 0) await call();
  await serve(t, "a", {}, port);
  while ((await call()) !== "a") await setImmediate();
  assert.equal(log.length, 2);
  assert.match(log[0] ?? "", new RegExp(`^stopped calling the instance logged/a at 127.0.0.1:${port}: \\w`));
  assert.equal(log[1], "calling the instance logged/a again");
});

test("a channel replaces a lost connection", async (t) => {
  const { port, peers } = await serve(t, "a", { "grpc.max_connection_age_ms": 200 });
  await putWeight("aging/a", port, 1);
  const call = callerOf(t, "aging");
  while (peers.size < 2) await call();
});

test("a channel keeps the policy of the program", async (t) => {
  await putWeight("own-policy/stable", (await serve(t, "stable")).port, 99);
  await putWeight("own-policy/canary", (await serve(t, "canary")).port, 1);
  const callWith = (policy: string): Call =>
    callerOf(t, "own-policy", {
      ...q.channelOptions(),
      "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ [policy]: {} }] }),
    });
  await assertShares(callWith("round_robin"), { stable: 50, canary: 50 });
  await assertShares(callWith("quorate_weighted"), { stable: 99, canary: 1 });
});

// The draws have no seed. A correct draw misses these bounds in fewer than one of 100 million runs.
test("picks and HTTP requests obey the weights", async (t) => {
  for (const [id, weight] of Object.entries({ stable: 99, canary: 1 })) {
    const server = createServer((_, response) => response.end(id));
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    await putWeight(`drawn/${id}`, (server.address() as AddressInfo).port, weight);
  }
  using service = await q.service("drawn");
  const { canary: picks = 0 } = await count(100_000, () => service.pick().id);
  assert.ok(picks >= 800 && picks <= 1200, `the canary got ${picks} of 100 000 picks`);

  const dispatcher = new ServiceDispatcher([service], { agent: { connectTimeout: PATIENT.timeoutMs } });
  t.after(() => dispatcher.destroy());
  const send: Call = async () => (await request("http://drawn/", { dispatcher })).body.text();
  const { canary: requests = 0 } = await count(3000, send);
  t.diagnostic(`the canary got ${picks} of 100 000 picks, and ${requests} of 3 000 requests`);
  assert.ok(requests >= 5 && requests <= 70, `the canary got ${requests} of 3 000 requests`);
});
