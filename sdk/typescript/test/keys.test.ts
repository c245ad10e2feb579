// Keys, watches and caches: the parts of the API that the conformance suite does not reach.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createConnection, createServer } from "node:net";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import type { KeyValue, Parser } from "quorate";
import { z } from "zod";

import { deferred } from "../src/time.js";
import { member, q } from "./shared.js";
import { collect, failureOf, first, PATIENT } from "./support.js";

test("copy and move keep leases only if asked", async () => {
  await q.put("/leased/a", "", { ttlMs: 600_000 });
  const leaseOf = async (key: string): Promise<bigint | undefined> => (await q.get(key))?.leaseId;
  const lease = await leaseOf("/leased/a");
  assert.ok(lease);
  await q.copy("/leased/a", "/leased/b");
  await q.copy("/leased/a", "/leased/c", { keepLeases: true });
  await q.move("/leased/a", "/leased/d", { keepLeases: true });
  assert.deepEqual(await Promise.all(["/leased/b", "/leased/c", "/leased/d"].map(leaseOf)), [0n, lease, lease]);
  await q.move("/leased/d", "/leased/e");
  assert.equal(await leaseOf("/leased/e"), 0n);
});

test("directories can be described, copied and moved", async () => {
  await q.put("/dir/a", "one");
  await q.put("/dir/sub/b", "two");
  assert.equal((await q.stat("/dir")).children, 2);
  assert.equal((await q.stat("/dir/a")).valueBytes, 3);
  assert.equal((await q.copy("/dir", "/copy")).count, 2);
  assert.equal((await q.move("/copy", "/moved")).count, 2);
  assert.equal(await q.get("/copy/a"), undefined);
  const children = (await collect(q.list("/moved"))).map(({ name, kv, isDirectory }) => [name, kv?.text, isDirectory]);
  assert.deepEqual(children, [
    ["a", "one", false],
    ["sub", undefined, true],
  ]);
});

test("a sequential put returns its key, and old revisions stay readable", async () => {
  const { key, revision } = await q.put("/queue", "old", { sequential: true });
  assert.match(key, /^\/queue\/\d{20}$/);
  const refused = await failureOf(q.put(key, "new", { expect: "absent" }));
  assert.equal(refused.currentModRevision, revision);
  await q.put(key, "new");
  assert.equal((await q.get(key, { revision }))?.text, "old");
});

test("keys and errors can be logged as JSON", async () => {
  const { revision } = await q.put("/json", "v");
  assert.match(JSON.stringify(await q.get("/json")), new RegExp(`"value":"v".*"modRevision":"${revision}"`));
  assert.match(JSON.stringify(await failureOf(q.put("/json", "", { expect: "absent" }))), /"reason":"PRECONDITION"/);
});

test("the type of a configuration decides how text is read", async () => {
  const keys = { db: "", "db/password": "12345", "db/tls": "False\n", hosts: '["a"]', "__proto__/x": "1" };
  for (const [key, value] of Object.entries(keys)) await q.put(`/typed/${key}`, value);
  const valueOf = async <T>(path: string, parser: Parser<T>): Promise<T> => {
    using config = await q.config(path, parser);
    return config.value;
  };
  const all = z.object({ db: z.object({ password: z.string(), tls: z.boolean() }), hosts: z.array(z.string()) });
  const expected = { db: { password: "12345", tls: false }, hosts: ["a"] };
  assert.deepEqual(await valueOf("/typed", all), expected);
  assert.deepEqual(await valueOf("/typed", (input) => all.parse(input)), expected);
  assert.ok(!("x" in {}));
  assert.equal(await valueOf("/typed/db/password", z.int()), 12345);
  assert.equal(await valueOf("/typed/hosts", String), '["a"]');
  assert.equal(await valueOf("/typed/none", z.int().default(3)), 3);
  assert.deepEqual(await valueOf("/typed/none", z.object({ size: z.int().default(3) })), { size: 3 });
  await assert.rejects(valueOf("/typed/db", z.int()), { kind: "fix_request", message: /check \/typed\/db$/ });
});

test("a configuration reads folders, nulls and documents", async () => {
  const pool = z.object({ size: z.int().default(1) });
  const small = pool.refine(({ size }) => size < 5).default({ size: 2 });
  const rows: [Record<string, string>, Parser<unknown>, unknown][] = [
    [{ "": "" }, pool, { size: 1 }],
    [{ "/": "", "/a": "ON", "/b": "0", "/c/": "" }, z.record(z.string(), z.boolean()), { a: true, b: false }],
    [{ "": '{"a": {"size": "4"}}', "/a": "" }, z.object({ a: pool.nullable() }), { a: { size: 4 } }],
    [{ "/a": "", "/b": "" }, z.object({ a: pool.nullable(), b: small }), { a: null, b: { size: 2 } }],
    [{ "/a": "", "/b": "" }, z.object({ a: z.string().nullable(), b: z.string().default("x") }), { a: null, b: "" }],
    [{ "": '{"a": null}', "/b": "" }, z.record(z.string(), z.array(z.int())), { a: [], b: [] }],
    [{ "/size": "7" }, small, undefined],
  ];
  for (const [row, [keys, parser, expected]] of rows.entries()) {
    const path = `/rows/${String(row)}`;
    for (const [key, value] of Object.entries(keys)) await q.put(path + key, value);
    if (expected === undefined) {
      await assert.rejects(q.config(path, parser), { kind: "fix_request" });
    } else {
      using config = await q.config(path, parser);
      assert.deepEqual(config.value, expected);
    }
  }
});

test("a read lasts beyond its deadline while its answer arrives", async () => {
  await q.put("/thin", new Uint8Array(350_000));
  await using link = createServer((near) => {
    const far = createConnection(Number(member.endpoint.split(":")[1]), "127.0.0.1");
    // 100 kB each second.
    async function* throttle(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
      for await (const chunk of chunks) {
        for (let at = 0; at < chunk.length; at += 5000) yield await sleep(50, chunk.subarray(at, at + 5000));
      }
    }
    near.on("close", () => far.destroy()).pipe(far);
    pipeline(far, throttle, near).catch(() => near.destroy());
  }).listen(0, "127.0.0.1");
  await once(link, "listening");
  await using client = await member.connect({
    ...PATIENT,
    endpoints: `127.0.0.1:${(link.address() as AddressInfo).port}`,
  });
  const read = (): Promise<KeyValue | undefined> => client.get("/thin", { timeoutMs: 3000 });
  // A stalled machine can use up the time before the first byte.
  assert.equal((await read().catch(read).catch(read))?.value.length, 350_000);
});

test("keys may be any bytes, and a write does not see later changes of its buffer", async () => {
  const [key, value] = [Uint8Array.of(0xfe, 0xff, 0x00), Uint8Array.of(1)];
  const written = q.put(key, value);
  value[0] = 2;
  await written;
  await q.put(Uint8Array.of(0xff), "the first key after the prefix");
  const found = await collect(q.range(Uint8Array.of(0xfe, 0xff)));
  assert.deepEqual(
    found.map((kv) => [kv.keyBytes, kv.value]),
    [[key, Uint8Array.of(1)]],
  );
});

test("a wrong argument rejects the promise, and the error names it", async () => {
  const wrong = (value: unknown): never => value as never;
  const instance = { service: "s", id: "a", address: "127.0.0.1", port: 80 };
  const calls: [Promise<unknown>, RegExp][] = [
    [q.put("/k", wrong(1)), /the value must be a string/],
    [q.put("/k\ud800", ""), /surrogate/],
    [q.put("/k", "", { expect: wrong(3) }), /expect must be a bigint/],
    [q.put("/k", "", { ttlMs: 1000, lease: 1n }), /lease or a ttlMs/],
    [q.put("/k", "", { writeId: { sequence: 1n } }), /writeId/],
    [q.get("/k", { timeoutMs: NaN }), /timeoutMs/],
    [q.txn({ then: [wrong({ op: "set", key: "/k" })] }), /op must be one of get, put, delete/],
    [q.put("/k", "", wrong({ ifAbsent: true })), /put has no option ifAbsent; it has .*expect/],
    [q.delete("/k", wrong(true)), /as an object/],
    [q.txn(wrong({ compare: [] })), /no option compare;/],
    [q.txn({ then: [wrong({ op: "put", key: "/k", value: "", expect: "absent" })] }), /no option expect/],
    [q.lock("l", wrong({ timeoutMs: 1 })), /no option timeoutMs/],
    [q.register(wrong({ ...instance, tag: "v2" })), /no option tag;/],
    [q.config("/k", wrong({})), /schema/],
    [q.once("j", 1.5, () => 0), /slot/],
    [q.lease(0), /ttlMs/],
    [q.lock("l", { waitMs: -1 }), /waitMs/],
    [q.lock("l", { mode: "permit" }), /permits/],
    [q.withLock("l", wrong({})), /function/],
    [q.watch("/k", { scope: wrong("tree") }), /scope must be one of/],
    [q.cache("no-slash"), /path/],
    [q.register({ ...instance, port: wrong("80") }), /port/],
    [q.service("s", { tags: wrong("v2") }), /tags must be an array/],
  ];
  const check = async ([call, cause]: (typeof calls)[number]): Promise<void> => {
    const { message, kind, happened } = await failureOf(call);
    assert.match(message, cause);
    assert.deepEqual([kind, happened], ["fix_request", "no"], message);
  };
  await Promise.all(calls.map(check));
});

test("a call with an aborted signal rejects with its reason, and writes nothing", async () => {
  const reason = new Error("no longer needed");
  const options = { signal: AbortSignal.abort(reason) };
  const calls = [q.put("/aborted", "", options), q.watch("/aborted", options), q.lock("/aborted", options)];
  await Promise.all(calls.map((call) => assert.rejects(call, (error) => error === reason)));
  assert.deepEqual(await collect(q.range("/aborted")), []);
});

test("leaving a loop closes its watch, and closing a watch ends its loop", async () => {
  await q.put("prefix-a", "old");
  const watch = await q.watch("prefix-", { scope: "prefix", previous: true });
  await q.put("prefix-a", "new");
  await q.delete("prefix-a");
  const [change] = (await first(watch, () => true)).changes;
  assert.deepEqual([change?.kind, change?.kv.text, change?.previous?.text], ["put", "new", "old"]);
  assert.equal((await watch.next()).done, true);

  let loop;
  {
    using idle = await q.watch("/idle");
    loop = collect(idle);
  }
  assert.deepEqual(await loop, []);
});

test("a watch that is read late delivers every change once", async () => {
  using late = await q.watch("/flood");
  using prompt = await q.watch("/flood");
  const revisions: bigint[] = [];
  // The late watch is suspended after 8 MiB.
  for (let i = 0; i < 12; i++) {
    revisions.push((await q.put("/flood", new Uint8Array(1_000_000))).revision);
    await prompt.next();
  }
  for (const revision of revisions) assert.equal((await late.next()).value?.revision, revision);
});

test("a tree never changes, and the loop of a cache ends with the cache", async () => {
  await q.put("/tree/b", "1");
  const cache = await q.cache("/tree");
  const [old, loop] = [cache.tree, collect(cache)];
  const { revision } = await q.txn({
    then: [
      { op: "put", key: "/tree/b", value: "2" },
      { op: "put", key: "/tree/a", value: "3" },
    ],
  });
  const texts = [old, await cache.waitUntil(revision)].map((tree) => [...tree].map((kv) => kv.text));
  assert.deepEqual(texts, [["1"], ["3", "2"]]);
  cache.close();
  assert.equal((await loop)[0]?.text("/tree/b"), "1");
  assert.equal((await failureOf(cache.waitUntil(revision + 1n))).kind, "give_up");
});

test("the error of a listener goes to onError, and the listener stays", async () => {
  const [reported, called] = [deferred<Error>(), deferred<string>()];
  await using client = await member.connect({ ...PATIENT, onError: reported.resolve });
  const cache = await client.cache("/listened");
  cache.onChange((tree) => called.resolve(tree.text("/listened/k") ?? assert.fail("the key is missing")));
  assert.equal((await reported.promise).message, "the key is missing");
  await client.put("/listened/k", "there");
  assert.equal(await called.promise, "there");
});
