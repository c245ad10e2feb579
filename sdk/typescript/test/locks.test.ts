// The scopes and signals of locks, leases and elections.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { LockBusyError, LockLostError, type LockOptions } from "quorate";

import { deferred } from "../src/time.js";
import { member, q } from "./shared.js";
import { collect, failureOf, first, PATIENT } from "./support.js";

/** Only the library can end a lease with this TTL during a test. */
const HELD = { ttlMs: 600_000 };
const TRY = { ...HELD, waitMs: 0 };

test("the end of a scope releases the lock and aborts its signal", async () => {
  let signal;
  {
    await using guard = await q.lock("scope", HELD);
    signal = guard.signal;
    await assert.rejects(q.lock("scope", TRY), LockBusyError);
    assert.equal(signal.aborted, false);
  }
  assert.ok(signal.reason instanceof LockLostError);
  assert.equal(await q.withLock("scope", TRY, () => "free"), "free");
});

test("a signal that is first read after the end of its guard has aborted, with the error of check", async () => {
  const [released, lost] = [await q.lock("unread-1", HELD), await q.lock("unread-2", HELD)];
  await released.release();
  await q.delete(lost.key);
  await assert.rejects(lost.put("/refused", ""), LockLostError);
  for (const guard of [released, lost]) {
    const { signal } = guard;
    assert.ok(signal.aborted && signal.reason instanceof LockLostError);
    assert.equal(guard.signal, signal);
    assert.throws(
      () => guard.check(),
      (error) => error === signal.reason,
    );
  }
  await assert.rejects(lost.release(), LockLostError);
});

test("a listener of the guard's signal may release the guard or close the client", async () => {
  for (const first of ["release", "close"] as const) {
    for (const second of ["release", "close"] as const) {
      const client = await member.connect(PATIENT);
      const guard = await client.lock("listener", TRY);
      const end = { release: () => guard.release(), close: () => client.close() };
      guard.signal.addEventListener("abort", () => void end[second]());
      await end[first]();
      await client.close();
      assert.deepEqual(await collect(q.range("listener/")), [], `${second} during ${first}`);
    }
  }
});

test("withLock passes on the error of the work, and releases the lock", async () => {
  const failure = new Error("the work has failed");
  await assert.rejects(
    q.withLock("failing", HELD, () => Promise.reject(failure)),
    (error) => error === failure,
  );
  assert.deepEqual(await collect(q.range("failing/")), []);
});

test("a loss aborts the work, and withLock rejects with LockLostError", async () => {
  const work = q.withLock("aborted", HELD, async ({ key, signal }) => {
    await q.delete(key);
    await sleep(HELD.ttlMs, undefined, { signal });
  });
  await assert.rejects(work, LockLostError);
});

test("both scoped forms report a loss that the work has not noticed", async () => {
  await assert.rejects(
    q.withLock("unnoticed", HELD, ({ key }) => q.delete(key)),
    LockLostError,
  );
  await assert.rejects(async () => {
    await using guard = await q.lock("unnoticed", HELD);
    await q.delete(guard.key);
  }, LockLostError);
});

test("check counts the time of a suspended machine, which only the wall clock shows", async (t) => {
  const [guard, lease] = [await q.lock("suspended", HELD), await q.lease(HELD.ttlMs)];
  const later = Date.now() + HELD.ttlMs;
  const clock = t.mock.method(Date, "now", () => later);
  assert.throws(() => guard.check(), LockLostError);
  assert.throws(() => lease.check(), { kind: "reacquire", reason: "LEASE_NOT_FOUND" });
  clock.mock.restore();
  assert.throws(() => guard.check(), LockLostError, "a loss is final");
  assert.ok(guard.signal.aborted && lease.signal.aborted);

  // The lease stays while its holder may still work. The release then spares the next holder the TTL.
  await q.put("/round-trip", "");
  await assert.rejects(q.lock("suspended", TRY), LockBusyError);
  await assert.rejects(guard.release(), LockLostError);
  assert.ok((await q.withLock("suspended", ({ token }) => token)) > guard.token);
});

test("one signal ends many waits without a warning, and has no effect on a granted lock", async (t) => {
  const warnings = t.mock.method(process, "emitWarning");
  const stop = new AbortController();
  const options = { ...HELD, signal: stop.signal };
  await using guard = await q.lock("/crowded", options);
  using queue = await q.cache("/crowded");
  const waits = Array.from({ length: 12 }, () => assert.rejects(q.lock("/crowded", options), { name: "AbortError" }));
  await first(queue, (tree) => tree.size === 13);
  stop.abort();
  await Promise.all(waits);
  await first(queue, (tree) => tree.size === 1 && tree.get(guard.key) !== undefined);
  await guard.put("/still-held", "");
  assert.equal(warnings.mock.callCount(), 0);
});

test("a campaign that does not wait wins only a free election", async () => {
  using observer = await q.observe("election");
  assert.equal((await observer.next()).value, undefined);
  await using leadership = await q.campaign("election", "first", TRY);
  await assert.rejects(q.campaign("election", "second", TRY), LockBusyError);
  const leader = (await observer.next()).value;
  assert.deepEqual([leader?.term, leader?.text], [leadership.token, "first"]);
});

test("closing a client ends its guards, waits, loops and later calls", async () => {
  const client = await member.connect(PATIENT);
  const guard = await client.lock("closing", HELD);
  const loop = collect(await client.watch("/closing"));
  const waiting = failureOf(client.lock("closing", HELD));
  await client.close();
  assert.throws(() => guard.check(), /the client was closed/);
  assert.deepEqual(await loop, []);
  const later = [client.get("/k"), client.cache("/k"), client.lease(1000), client.service("s")].map(failureOf);
  for (const error of await Promise.all([waiting, ...later])) assert.equal(error.message, "the client is closed");
  assert.equal(await q.get(guard.key), undefined);
});

test("a nested lock fails at once or joins, and another task waits", async () => {
  const entered = deferred();
  const others = [entered.promise.then(() => q.withLock("/nested", HELD, ({ token }) => token))];
  using queue = await q.cache("/nested");
  const token = await q.withLock("/nested", HELD, async (outer) => {
    await assert.rejects(q.lock("/nested"), { kind: "fix_request", message: /wait for itself/ });
    await assert.rejects(q.lock("/nested", { reentrant: true, mode: "shared" }), /another mode/);
    const inner = await q.withLock("/nested", { reentrant: true }, (guard) => guard);
    assert.equal(inner.token, outer.token);
    assert.throws(() => inner.check(), /was released/);
    await outer.put("/still-held", "");
    entered.resolve();
    others.push(q.withLock("/nested", { ...HELD, owner: "background" }, (guard) => guard.token));
    await first(queue, (tree) => tree.size === 3);
    return outer.token;
  });
  for (const other of others) assert.ok((await other) > token);
});

test("a nested lock in another mode, or beyond the last permit, fails at once", async () => {
  const nest = (options: LockOptions, ...inner: LockOptions[]): Promise<unknown> =>
    q.withLock("/modes", { ...HELD, ...options }, () => inner[0] && nest(inner[0], ...inner.slice(1)));
  const [shared, permit] = [{ mode: "shared" }, { permits: 2 }] as const;
  await assert.rejects(nest({}, shared), /wait for itself/);
  await assert.rejects(nest(shared, {}), /wait for itself/);
  await assert.rejects(nest(permit, permit, permit), /wait for itself/);
  await nest(permit, permit);
});

test("concurrent calls of one owner share a hold, even if the first gives up", async () => {
  const [options, stop] = [{ ...HELD, owner: "a", reentrant: true }, new AbortController()];
  const given = assert.rejects(q.lock("owned", { ...options, signal: stop.signal }), { name: "AbortError" });
  const both = Promise.all([q.lock("owned", options), q.lock("owned", options)]);
  stop.abort();
  const [[a, b]] = await Promise.all([both, given]);
  assert.equal(a.token, b.token);
});

test("close waits for the work of withLock, but not from inside it", async () => {
  const client = await member.connect({ ...PATIENT, shutdownWaitMs: HELD.ttlMs });
  const entered = deferred();
  const slow = client.withLock("draining", HELD, async ({ signal }) => {
    entered.resolve();
    await new Promise((resolve) => signal.addEventListener("abort", resolve));
    await assert.rejects(q.lock("draining", TRY), LockBusyError);
    await client.put("/cleaned-up", "");
  });
  await entered.promise;
  const closing = client.withLock("closer", HELD, () => client.close());
  await Promise.all([slow, closing].map((work) => assert.rejects(work, LockLostError)));
  assert.deepEqual(await collect(q.range("draining/")), []);
});

test("a periodic job warns of a future record, outlives a failed work, and can close itself", async () => {
  const [warned, closed, lines] = [deferred(), deferred(), new Array<string>()];
  const warn = (line: string): void => {
    if (/the job \w+ (?!has missed)/.test(line) && lines.push(line)) warned.resolve();
  };
  await using client = await member.connect({ ...PATIENT, logger: { warn } });
  await q.put("periodic.slot", String(Date.now() * 2));
  let runs = 0;
  const job = client.every("periodic", 500, HELD, async () => {
    if (runs++ === 0) throw new Error("no disk");
    await job.close();
    closed.resolve();
  });
  await warned.promise;
  await q.delete("periodic.slot");
  await closed.promise;
  await job.close();
  assert.match(lines.join("\n"), /^.*periodic.slot is far in the future.*\n.*has failed in slot \d+: no disk$/);
});

test("a signalled work writes, but leaves its slot open", async () => {
  const client = await member.connect({ ...PATIENT, shutdownWaitMs: HELD.ttlMs });
  const entered = deferred();
  const job = client.once("signalled", 1, { ...HELD, record: "after" }, async (guard) => {
    entered.resolve();
    await new Promise((resolve) => guard.signal.addEventListener("abort", resolve));
    assert.throws(() => guard.check(), LockLostError);
    await guard.put("/checkpoint", "");
  });
  await entered.promise;
  await Promise.all([client.close(), assert.rejects(job, LockLostError)]);
  assert.ok(await q.get("/checkpoint"));
  assert.equal(await q.get("signalled.slot"), undefined);
});

test("lead warns of a loss, and of its end", async () => {
  const lines: string[] = [];
  await using client = await member.connect({ ...PATIENT, logger: { warn: (line: string) => void lines.push(line) } });
  let terms = 0;
  await client.lead("deposed", "me", HELD, async ({ key, signal }) => {
    if (terms++ > 0) return;
    await Promise.all([new Promise((resolve) => signal.addEventListener("abort", resolve)), q.delete(key)]);
  });
  assert.match(
    lines.filter((line) => line.includes("deposed")).join("\n"),
    /^.*leadership of deposed is lost.*\n.*has ended for good.*$/,
  );
});
