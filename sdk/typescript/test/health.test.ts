// Health functions, checks, draining and the own address: the parts that the conformance suite does not reach.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { networkInterfaces } from "node:os";
import { test } from "node:test";

import type { HealthResult, NewInstance, RegisterOptions } from "quorate";
import { startMember } from "quorate/testing";

import { Connection } from "../src/connection.js";
import { Fault } from "../src/fault.js";
import { Inbox } from "../src/inbox.js";
import { type Deferred, deferred } from "../src/time.js";
import { member, q } from "./shared.js";
import { exampleBelow, failureOf, first, freePort, PATIENT, variablesFor, withLog } from "./support.js";

const QUICK = { ttlMs: 600_000, drainMs: 0, healthIntervalMs: 1, healthTimeoutMs: 600_000 };
const instanceOf = (service: string): NewInstance => ({ service, id: "a", address: "127.0.0.1", port: 1 });

/** Waits until the stored instance matches, and returns its document. */
async function stored(service: string, pattern: RegExp): Promise<string> {
  const key = `/services/${service}/a`;
  using cache = await q.cache(key);
  return (await first(cache, (tree) => pattern.test(tree.text(key) ?? ""))).text(key) ?? "";
}

/** A health function that returns only when the test settles its call. */
function steered() {
  const calls = new Inbox<Deferred<unknown> & { signal: AbortSignal }>();
  const health = (signal: AbortSignal): Promise<HealthResult> => {
    const call = deferred<unknown>();
    calls.push({ ...call, signal });
    return call.promise as Promise<HealthResult>;
  };
  return { health, next: async () => (await calls.next()).value ?? assert.fail("no call") };
}

test("only a changed result is logged and sent, and only the log has the message", async () => {
  const [[client, log], { health, next }] = [await withLog(member), steered()];
  await using me = await client.register(instanceOf("changes"), { ...QUICK, health, background: true });
  (await next()).resolve(true);
  await stored("changes", /127/);
  for (const attempt of [1, 2, 3]) (await next()).reject(new RangeError(`hunter2, attempt ${attempt}`));
  assert.doesNotMatch(await stored("changes", /has thrown RangeError/), /hunter2/);
  (await next()).resolve(false);
  await stored("changes", /has returned false/);
  (await next()).resolve(undefined);
  const last = await next();
  assert.deepEqual(log, [
    "the instance changes/a is critical: the health function has thrown RangeError: hunter2, attempt 1",
    "the instance changes/a is critical: the health function has returned false",
    "the instance changes/a is passing again",
  ]);
  await me.close();
  assert.ok(last.signal.aborted);
});

test("an unknown result is critical", async () => {
  const [[client, log], { health, next }] = [await withLog(member), steered()];
  await using me = await client.register(instanceOf("unknown"), { ...QUICK, health, background: true });
  for (const result of [0, 1, null, "", "CRITICAL", ["critical", "why"], { rows: [] }]) {
    (await next()).resolve(result);
    await stored("unknown", /"the health function has returned an unknown result"/);
    assert.match(log.at(-1) ?? "", /is critical: /);
    (await next()).resolve("passing");
    await stored("unknown", /^(?![^]*unknown result)[^]*127/);
  }
});

test("a function never vouches for a check, but a report without a function does", async () => {
  await using checking = await startMember({ ...PATIENT, args: ["--check-networks", "127.0.0.0/8"] });
  const [client] = await withLog(checking);
  // The check needs 100 minutes to pass or to fail.
  const checks = [{ tcp: checking.endpoint, intervalMs: 60_000, passes: 100, failures: 100 }];
  await client.register({ ...instanceOf("unproven"), checks }, { ...QUICK, health: () => true });
  await client.register({ ...instanceOf("warns"), checks }, { ...QUICK, health: () => "warning" });
  // A report before the first message is part of the new instance.
  const reportEarly = async (service: string, options: RegisterOptions): Promise<void> => {
    const me = await client.register({ ...instanceOf(service), checks }, { ...QUICK, ...options, background: true });
    await me.report("passing");
  };
  await reportEarly("reports", { health: () => true });
  await reportEarly("trusted", {});
  const counts = ["unproven", "warns", "reports", "trusted"].map(
    async (name) => (await client.service(name)).instances.length,
  );
  assert.deepEqual(await Promise.all(counts), [0, 0, 0, 1]);
});

test("a late call is critical and is cancelled, and no second call runs beside it", async () => {
  const [client] = await withLog(member);
  const signals: AbortSignal[] = [];
  const health = (signal: AbortSignal): Promise<void> => (signals.push(signal), deferred().promise);
  await using me = await client.register(instanceOf("late"), { ...QUICK, health, healthTimeoutMs: 20 });
  // The worse result wins over a report.
  await me.report("warning", { note: "reported" });
  assert.match((await q.get("/services/late/a"))?.text ?? "", /has not returned within 20ms/);
  assert.deepEqual(
    signals.map(({ aborted }) => aborted),
    [true],
  );
});

test("the worse of the report and the function's result counts, also after a takeover", async () => {
  const [[client], { health, next }] = [await withLog(member), steered()];
  await using holder = await q.register(instanceOf("worse"), QUICK);
  const registering = client.register(instanceOf("worse"), { ...QUICK, health });
  (await next()).resolve("warning");
  await using me = await registering;
  await me.report("critical", { note: "reported" });
  assert.doesNotMatch(await stored("worse", /127/), /reported|warning/);
  await holder.close();
  assert.match(await stored("worse", /reported/), /critical/);
  await me.report("passing");
  await stored("worse", /has returned warning/);
  await me.report("warning", { note: "reported again" });
  (await next()).resolve(true);
  await next();
  assert.match(await stored("worse", /reported again/), /warning/);
});

test("a report renews a TTL check", async () => {
  await using me = await q.register({ ...instanceOf("ttl"), checks: [{ ttlMs: 600_000 }] }, QUICK);
  using service = await q.service("ttl");
  assert.equal(service.instances.length, 0);
  await me.report("passing");
  await first(service, (instances) => instances.length === 1);

  await using short = await q.register({ ...instanceOf("short"), checks: [{ ttlMs: 1000 }] }, QUICK);
  await short.report("passing");
  await stored("short", /critical/);
  const { revision } = await q.put("/before-the-report", "");
  await short.report("passing");
  assert.ok(((await q.get("/services/short/a"))?.modRevision ?? 0n) > revision);
});

test("the warning about a check that members may not run is logged once", async () => {
  const [client, log] = await withLog(member);
  await using me = await client.register({ ...instanceOf("warned"), checks: [{ tcp: member.endpoint }] }, QUICK);
  await me.report("warning");
  assert.equal(log.length, 1);
  assert.match(log[0] ?? "", /^the instance warned\/a is registered, but .*127\.0\.0\.1/);
});

test("wrong checks and health options are refused", async () => {
  const wrong: [object, object, RegExp][] = [
    [{ checks: [{}] }, {}, /exactly one of/],
    [{ checks: [{ tcp: member.endpoint, ttlMs: 1000 }] }, {}, /exactly one of/],
    [{ checks: [{ ttlMs: 1000, interval: 1 }] }, {}, /no option interval;/],
    [{ checks: [{ ttlMs: 1000 }] }, { health: () => true }, /^a health function and a TTL check cannot be combined; /],
    [{}, { health: "passing" }, /must be a function/],
    [{}, { drainMs: -1 }, /drainMs/],
  ];
  for (const [instance, options, message] of wrong) {
    await assert.rejects(q.register({ ...instanceOf("wrong"), ...instance }, options), {
      kind: "fix_request",
      message,
    });
  }
});

test("a client that drains still takes locks, but no registration", async () => {
  const client = await member.connect(PATIENT);
  await client.register(instanceOf("draining"), { ...QUICK, drainMs: 3000 });
  await using holder = await q.lock("draining", { ttlMs: 600_000 });
  const began = performance.now();
  const closed = client.close();
  const waiting = failureOf(client.lock("draining")).then(() => performance.now());
  assert.match((await failureOf(client.register(instanceOf("too-late")))).message, /closed/);
  await client.withLock("while-draining", { ttlMs: 600_000 }, (guard) => guard.put("/drained", "yes"));
  assert.ok((await waiting) - began >= 2990, "the wait for the lock has ended before the drain");
  await closed;
});

test("a new stream finds the address again, but only a found one that the host has lost", async (t) => {
  // No host has an address of TEST-NET-3.
  const lost = "203.0.113.7";
  let local = "127.0.0.1";
  const getter = t.mock.getter(Connection.prototype, "localAddress", () => local);
  const [client] = await withLog(member);
  await using kept = await client.register({ service: "kept", id: "a", port: 1 }, QUICK);
  local = lost;
  await using found = await client.register({ service: "moved", id: "a", port: 1 }, QUICK);
  await using named = await client.register({ ...instanceOf("named"), address: lost }, QUICK);
  assert.equal(found.address, lost);
  const reconnectFrom = async (address: string): Promise<void> => {
    local = address;
    const registered = [kept, found, named].map(
      (me) => new Promise<void>((resolve) => me.onState((state) => state === "registered" && resolve())),
    );
    (getter.mock.calls.at(-1)?.this as Connection).destroy(new Fault("the host has moved"));
    await Promise.all(registered);
  };
  await reconnectFrom("127.0.0.1");
  assert.equal(found.address, lost);
  await reconnectFrom("203.0.113.8");
  await stored("moved", /203\.0\.113\.8/);
  assert.deepEqual([kept.address, named.address], ["127.0.0.1", lost]);
});

test("an open stream gets the new address of the host, and never loopback", async (t) => {
  const [lost, searches] = ["203.0.113.7", new Inbox<string>()];
  let local = lost;
  t.mock.getter(Connection.prototype, "localAddress", () => (searches.push(local), local));
  const [client] = await withLog(member);
  await using me = await client.register({ service: "renumbered", id: "a", port: 1 }, { ...QUICK, ttlMs: 3000 });
  local = "127.0.0.1";
  // The second search shows that the first one has ended.
  for (let seen = 0; seen < 2;) if ((await searches.next()).value === local) seen++;
  assert.equal(me.address, lost);
  local = "203.0.113.8";
  await stored("renumbered", /203\.0\.113\.8/);
});

const external = Object.values(networkInterfaces())
  .flat()
  .find((each) => each?.family === "IPv4" && !each.internal)?.address;

test(
  "a program beside a member takes the route to the address that the member announces",
  { skip: !external },
  async (t) => {
    const socket = createSocket("udp4");
    t.after(() => socket.close());
    await once(socket.bind(0, external), "listening");
    await using beside = await startMember({
      ...PATIENT,
      args: ["--advertise", `${String(external)}:${socket.address().port}`],
    });
    const client = await beside.connect(PATIENT);
    const me = await client.register({ service: "beside", id: "a", port: 1 }, QUICK);
    assert.deepEqual([me.address, (await client.service("beside")).pick().address], [external, external]);
  },
);

test("the server of the README finds its address, and drains for a second", async (t) => {
  const file = await exampleBelow("Health and draining", `serve(q, ${await freePort()})`);
  const program = spawn(process.execPath, [file], { env: variablesFor(member.endpoint) });
  t.after(() => program.kill("SIGKILL"));
  const exited = once(program, "exit");
  assert.equal(String(await once(program.stdout, "data")), "serving at 127.0.0.1\n");
  using service = await q.service("files");
  assert.equal(await (await fetch(`http://${service.pick().authority}/`)).text(), "ok");
  const began = performance.now();
  program.kill("SIGTERM");
  await first(service, (instances) => instances.length === 0);
  assert.deepEqual(await exited, [0, null]);
  assert.ok(performance.now() - began >= 1000);
});
