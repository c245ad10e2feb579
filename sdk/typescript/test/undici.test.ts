// HTTP by service name: the parts that the conformance suite, which uses Node's `fetch`, does not reach.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { createServer, type RequestListener, type Server } from "node:http";
import * as https from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";

import { ServiceDispatcher } from "quorate/undici";
import { fetch as undiciFetch, request } from "undici";

import { ignore } from "../src/time.js";
import { member, q } from "./shared.js";
import { PATIENT, run, withLog } from "./support.js";

const echo =
  (status: number): RequestListener =>
  (asked, response) =>
    void text(asked).then((body) => response.writeHead(status).end(`${String(asked.headers.host)} ${body}`), ignore);

/** The first server is in the caller's zone, so it gets each request first. */
async function serviceOf(t: TestContext, name: string, servers: Server[], ca?: Buffer) {
  for (const [index, server] of servers.entries()) {
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    const { address, port } = server.address() as AddressInfo;
    await q.put(`/services/${name}/${index}`, JSON.stringify({ address, port, zone: `z${index}` }));
  }
  const service = await q.service(name, { preferZone: "z0" });
  const dispatcher = new ServiceDispatcher([service], {
    agent: { connectTimeout: PATIENT.timeoutMs, connect: { ca } },
  });
  t.after(() => dispatcher.destroy());
  return { service, dispatcher };
}

test("a streamed body is sent again whole, unless it is large", async (t) => {
  const { dispatcher } = await serviceOf(t, "streams", [createServer(echo(503)), createServer(echo(200))]);
  const put = async (...chunks: string[]): Promise<[number, string]> => {
    const answer = await request("http://streams/", { dispatcher, method: "PUT", body: Readable.from(chunks) });
    return [answer.statusCode, await answer.body.text()];
  };
  assert.deepEqual(await put("a", "b"), [200, "streams ab"]);
  assert.equal((await put("a".repeat(1 << 20), "b"))[0], 503);
});

test("the caller gets a 503 if the other instance is dead, and other hosts pass through", async (t) => {
  const dead = createServer();
  const { service, dispatcher } = await serviceOf(t, "busy", [createServer(echo(503)), dead]);
  await once(dead.close(), "close");
  assert.equal((await undiciFetch("http://busy/", { dispatcher })).status, 503);
  const { authority } = service.pick();
  assert.equal(await (await undiciFetch(`http://${authority}/`, { dispatcher })).text(), `${authority} `);
});

test("a breaker logs once that it opens, without the URL, and once that it closes", async (t) => {
  const [[client, log], server] = [await withLog(member), createServer(echo(200))];
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { address, port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  await q.put("/services/logged/a", JSON.stringify({ address, port }));
  const dispatcher = new ServiceDispatcher([await client.service("logged")], { agent: { connectTimeout: 60_000 } });
  t.after(() => dispatcher.destroy());
  for (let i = 0; i < 3; i++) await assert.rejects(request("http://logged/?password=1", { dispatcher }));
  await once(server.listen(port, address), "listening");
  t.after(() => server.close().closeAllConnections());
  for (let i = 0; i < 3; i++) await (await request("http://logged/", { dispatcher })).body.text();
  assert.deepEqual(log, [
    `stopped calling the instance logged/a at ${address}:${port}: no connection has opened (ECONNREFUSED)`,
    "calling the instance logged/a again",
  ]);
});

test("a cancel or a wrong request is no failure of the instance", async (t) => {
  let stop = new AbortController();
  const { service, dispatcher } = await serviceOf(t, "mute", [
    createServer(() => stop.abort()),
    createServer(echo(200)),
  ]);
  for (let i = 0; i < 6; i++, stop = new AbortController()) {
    await assert.rejects(undiciFetch("http://mute/", { dispatcher, signal: stop.signal }), { name: "AbortError" });
  }
  await assert.rejects(request("http://mute/", { dispatcher, headers: { "a b": "" } }), {
    code: "UND_ERR_INVALID_ARG",
  });
  assert.deepEqual([service.pick().id, service.pick().id], ["0", "0"]);
});

test("TLS checks the name of the service", async (t) => {
  const folder = await mkdtemp(join(tmpdir(), "quorate-"));
  t.after(() => rm(folder, { recursive: true }));
  for (const command of ["cert ca", "cert member a --host secure"]) {
    await run(process.env["QUORATE_BIN"] ?? "quorate", command.split(" "), {}, folder);
  }
  const [ca, cert, key] = await Promise.all(
    ["ca.crt", "member.crt", "member.key"].map((name) => readFile(join(folder, "certs/a", name))),
  );
  const call = async (name: string): Promise<string> => {
    const { dispatcher } = await serviceOf(t, name, [https.createServer({ cert, key }, echo(200))], ca);
    return (await request(`https://${name}/`, { dispatcher })).body.text();
  };
  assert.equal(await call("secure"), "secure ");
  await assert.rejects(call("other"), { code: "ERR_TLS_CERT_ALTNAME_INVALID" });
});
