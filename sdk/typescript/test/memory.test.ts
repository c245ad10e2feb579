// Forms of use that the conformance suite cannot show, and that must leave nothing behind.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";

import { usage } from "../conformance/usage.js";
import { Inbox } from "../src/inbox.js";
import { deferred } from "../src/time.js";
import { q } from "./shared.js";

const HELD = { ttlMs: 600_000 };

test("a work that schedules the next one keeps no earlier hold", async () => {
  const [holds, last] = [new Array<WeakRef<AbortSignal>>(), deferred<number>()];
  const run = (): Promise<void> =>
    q.withLock("chain", { ...HELD, owner: String(holds.length) }, async ({ signal }) => {
      if (holds.push(new WeakRef(signal)) < 20) return void setImmediate(() => void run().catch(last.reject));
      await usage();
      last.resolve(holds.slice(0, 10).filter((hold) => hold.deref()).length);
    });
  await run();
  assert.equal(await last.promise, 0);
});

test("no listener stays on the signal of a caller", async () => {
  // Node never frees a signal of `AbortSignal.any` that has a listener.
  const signal = AbortSignal.any([new AbortController().signal]);
  await q.put("/signalled", "", { signal });
  await q.once("signalled", 1, { ...HELD, signal }, () => undefined);
  (await q.cache("/signalled", { signal })).close();
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("calls that give up behind the wait of their owner leave nothing", async () => {
  await using holder = await q.lock("behind", HELD);
  const [stop, options] = [new AbortController(), { ...HELD, owner: "me", reentrant: true }];
  const waiting = assert.rejects(q.lock("behind", { ...options, signal: stop.signal }));
  const giveUp = async (): Promise<number> => {
    const tries = Array.from({ length: 2000 }, () => q.lock("behind", { ...options, waitMs: 0 }));
    await Promise.all(tries.splice(0).map((call) => assert.rejects(call, { reason: "LOCK_BUSY" })));
    return (await usage()).bytes;
  };
  const [early, late] = [await giveUp(), await giveUp()];
  assert.ok(late - early < 500_000, `the heap has grown by ${late - early} bytes`);
  stop.abort();
  await waiting;
});

test("a slow listener of a configuration skips to the newest value, and gets all keys that differ", async () => {
  await q.put("/skipped/a", "0");
  using config = await q.config("/skipped", (input) => input);
  const [calls, slow] = [new Inbox<[unknown, readonly string[]]>(), deferred()];
  config.onChange((value, { keys }) => (calls.push([value, keys]), slow.promise));
  await calls.next();
  for (const key of ["b", "c", "a"]) await q.put(`/skipped/${key}`, "1");
  const { revision } = await q.delete("/skipped/c");
  await new Promise((resolve) => config.onChange((_, change) => change.revision >= revision && resolve(undefined)));
  slow.resolve();
  assert.deepEqual((await calls.next()).value, [{ a: "1", b: "1" }, ["/skipped/a", "/skipped/b"]]);
});
