// The hooks of grpc-js that src/transport.ts needs. A new version of grpc-js must pass these tests.

import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { createServer as createHttp2Server } from "node:http2";
import { createRequire } from "node:module";
import net, { type AddressInfo, type Server, type Socket } from "node:net";
import { test, type TestContext } from "node:test";

import { connectivityState as State } from "@grpc/grpc-js";

import { deferred, ignore } from "../src/time.js";
import { Tls } from "../src/tls.js";
import { Transport } from "../src/transport.js";

/** Starts to connect, and returns the server's end of the connection too. */
async function connectTo(t: TestContext, server: Server, tls?: Tls): Promise<[Transport, Socket]> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const transport = new Transport(
    { host: "member.test", port: (server.address() as AddressInfo).port },
    "127.0.0.1",
    tls,
  );
  t.after(() => transport.destroy());
  transport.client.getChannel().getConnectivityState(true);
  const [socket] = (await once(server, "connection")) as [Socket];
  return [transport, socket.on("error", ignore)];
}

/** Asks the channel to connect, until it has one of these states. */
async function reach({ client }: Transport, ...states: State[]): Promise<State> {
  const channel = client.getChannel();
  for (;;) {
    const state = channel.getConnectivityState(true);
    if (states.includes(state)) return state;
    await new Promise((resolve) => channel.watchConnectivityState(state, Infinity, resolve));
  }
}

test("the package allows only the minor version of grpc-js that these tests run with", () => {
  const require = createRequire(import.meta.url);
  const { version } = require("@grpc/grpc-js/package.json") as { version: string };
  const { dependencies } = require("../../package.json") as { dependencies: Record<string, string> };
  assert.equal(dependencies["@grpc/grpc-js"], `~${version.replace(/\d+$/, "0")}`);
});

test("destroy ends a dial that hangs", async (t) => {
  const [dialing, connect] = [deferred(), t.mock.method(net, "connect")];
  t.mock.method(dns, "lookup", () => dialing.resolve());
  const transport = new Transport({ host: "member.test", port: 1 }, "never-found.test", undefined);
  transport.client.getChannel().getConnectivityState(true);
  await dialing.promise;
  const socket = connect.mock.calls[0]?.result ?? assert.fail("grpc-js has not called net.connect");
  assert.equal(socket.destroyed, false);
  await transport.destroy();
  assert.equal(socket.destroyed, true);
});

for (const [protocol, tls] of Object.entries({ "HTTP/2": undefined, TLS: new Tls({}) })) {
  test(`destroy ends a handshake of ${protocol} that hangs`, async (t) => {
    const [transport, socket] = await connectTo(t, net.createServer(), tls);
    await once(socket, "data");
    assert.equal(transport.localAddress, "127.0.0.1");
    await Promise.all([new Promise((resolve) => socket.once("close", resolve)), transport.destroy()]);
  });
}

test("a transport counts the received bytes, and never opens a second connection", async (t) => {
  const server = createHttp2Server();
  const session = once(server, "session");
  const [transport] = await connectTo(t, server);
  await reach(transport, State.READY);
  assert.ok(transport.bytesRead > 0);
  ((await session) as [{ destroy(): void }])[0].destroy();
  await reach(transport, State.IDLE, State.CONNECTING, State.TRANSIENT_FAILURE);
  assert.equal(await reach(transport, State.READY, State.TRANSIENT_FAILURE), State.TRANSIENT_FAILURE);
});
