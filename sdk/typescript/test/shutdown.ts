// The servers of the examples end in bounded time during an outage, and still finish their running requests.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import { type AddressInfo, createConnection, createServer as createTcpServer, type Server } from "node:net";
import { describe, test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { startMember } from "quorate/testing";

import { Inbox } from "../src/inbox.js";
import { ignore } from "../src/time.js";
import { exampleBelow, first, freePort, withLog } from "./support.js";

const { GREETER, ORDERS } = process.env;
assert.ok(GREETER && ORDERS, "run this file with make test-examples");

const HOST = "127.0.0.1";
/** A request without its last line. The server counts the connection as busy. */
const BEGIN = "GET /hello HTTP/1.1\r\nhost: test\r\n";
/** The examples give running requests 10 s. The rest is for a busy machine. */
const END_WITHIN_MS = 45_000;

interface Relay {
  readonly method: string;
  readonly path: string;
}

interface Example {
  readonly file: string;
  readonly port: number;
  readonly service: string;
  /** A request that the example passes on to the test's instance of the service `orders`. */
  readonly relay?: Relay;
  /** The example awaits its registration, and then prints a line. An earlier outage would fail its start. */
  readonly announces?: boolean;
}

async function listen(server: Server): Promise<number> {
  await once(server.listen(0, HOST), "listening");
  return (server.address() as AddressInfo).port;
}

/** Always has a request in flight on one connection, until an answer tells it to close. */
async function keepBusy(port: number): Promise<void> {
  const socket = createConnection(port, HOST);
  socket.write(`${BEGIN}\r\n${BEGIN}`);
  for await (const answer of socket) {
    if (/^connection: close/im.test(String(answer))) return;
    await sleep(100);
    socket.write(`\r\n${BEGIN}`);
  }
  assert.fail("the server has cut off a busy caller");
}

async function endsInAnOutage(t: TestContext, { file, port, service, relay, announces }: Example): Promise<void> {
  await using member = await startMember({ timeoutMs: 60_000 });
  const [q] = await withLog(member);
  const relayed = new Inbox<ServerResponse>();
  const upstream = createServer((_, response) => relayed.push(response));
  // Without a database, `orders` is critical, and so relays only to the test's instance.
  const database = createTcpServer((socket) => socket.destroy());
  t.after(() => (database.close(), upstream.close().closeAllConnections()));
  const instance = { service: "orders", id: "upstream", address: HOST, port: await listen(upstream) };
  await q.register(instance, { ttlMs: 600_000, drainMs: 0 });
  await q.put("/config/orders", JSON.stringify({ dbUser: "user", dbPassword: "password" }));

  // The deregistration takes the whole timeout of a call, which must be below the 20 s of a relay.
  const cluster = { QUORATE_ENDPOINTS: member.endpoint, QUORATE_TIMEOUT: "10s" };
  const postgres = { PGHOST: HOST, PGPORT: String(await listen(database)) };
  const env = { ...cluster, ...postgres, ADDRESS: HOST, PORT: String(port), UPSTREAM: "orders" };
  const program = spawn(process.execPath, [file], { env, stdio: ["ignore", "pipe", "pipe"] });
  t.after(() => program.kill("SIGKILL"));
  let log = "";
  program.stderr.on("data", (text) => (log += String(text)));
  const exited = once(program, "close");
  const announced = announces ? once(program.stdout, "data") : Promise.resolve();
  program.stdout.resume();
  const registered = first(await q.cache(`/services/${service}`), (tree) =>
    [...tree].some(({ key }) => key.endsWith(`-${port}`)),
  );
  await Promise.race([Promise.all([registered, announced]), exited.then(() => assert.fail(log))]);

  const busy = keepBusy(port);
  // This caller never completes its request.
  createConnection(port, HOST).on("error", ignore).resume().write(BEGIN);
  process.kill(member.pid, "SIGKILL");
  program.kill("SIGTERM");

  // The program waits for its deregistration, so these requests are still running when its server closes.
  const relayOne = async ({ method, path }: Relay) => {
    const status = fetch(`http://${HOST}:${port}${path}`, { method }).then(
      ({ status }) => status,
      () => "cut off",
    );
    return { status, response: (await relayed.next()).value ?? assert.fail("no request") };
  };
  const relays = relay && { finishing: await relayOne(relay), hanging: await relayOne(relay) };
  await busy;
  const closedAt = performance.now();
  if (relays) {
    relays.finishing.response.end("{}");
    assert.equal(await relays.finishing.status, 200);
    assert.notEqual(await relays.hanging.status, 200);
  }
  assert.deepEqual(await exited, [0, null], log);
  assert.ok(performance.now() - closedAt < END_WITHIN_MS);
}

describe("a server with busy and stuck callers ends after SIGTERM in an outage", { concurrency: true }, () => {
  test("the README", async (t) => {
    const port = await freePort();
    const file = await exampleBelow("Health and draining", `serve(q, ${port})`);
    await endsInAnOutage(t, { file, port, service: "files", announces: true });
  });

  test("the greeter", async (t) => {
    const relay = { method: "GET", path: "/relay" };
    await endsInAnOutage(t, { file: GREETER, port: await freePort(), service: "greeter", relay });
  });

  test("orders", async (t) => {
    const relay = { method: "POST", path: "/relay/1" };
    await endsInAnOutage(t, { file: ORDERS, port: await freePort(), service: "orders", relay });
  });
});
