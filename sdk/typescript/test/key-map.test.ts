// The immutable map behind the trees of a cache.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { KeyValueSchema } from "../src/gen/quorate/v1/common_pb.js";
import { type KeyChange, KeyMap } from "../src/key-map.js";
import { KeyValue } from "../src/types.js";

function put(key: string): [string, KeyValue] {
  return [key, new KeyValue(create(KeyValueSchema, { key: Buffer.from(key) }))];
}

test("each map equals a plain map with the same changes, also after later changes", () => {
  const keys = Array.from({ length: 100 }, (_, index) => `/${index}`);
  let seed = 1;
  const random = (below: number): number => (seed = (seed * 48_271) % 2_147_483_647) % below;
  const history: [KeyMap, Map<string, KeyValue>][] = [];
  let [map, plain] = [new KeyMap(), new Map<string, KeyValue>()];
  for (let round = 0; round < 500; round++) {
    // Few keys in a round make some transactions change one key twice.
    const first = random(keys.length - 3);
    const changes = Array.from({ length: random(4) }, (): KeyChange => {
      const key = `/${first + random(3)}`;
      return random(3) === 0 ? [key, undefined] : put(key);
    });
    [map, plain] = [map.with(changes), new Map(plain)];
    for (const [key, kv] of changes) {
      if (kv) plain.set(key, kv);
      else plain.delete(key);
    }
    history.push([map, plain]);
  }
  for (const [each, expected] of history) {
    assert.deepEqual([each.size, each.values().length], [expected.size, expected.size]);
    assert.ok(keys.every((key) => each.get(key) === expected.get(key)));
    assert.ok(each.values().every((kv) => kv === expected.get(kv.key)));
  }
});

test("a hundred changes do not copy a map of 10 000 keys", (t) => {
  const base = new Map(Array.from({ length: 10_000 }, (_, index) => put(`/${index}`)));
  const copies = t.mock.method(base, Symbol.iterator);
  let map = new KeyMap(base);
  for (let index = 0; index < 100; index++) map = map.with([put(`/${index}`)]);
  assert.equal(copies.mock.callCount(), 0);
  map.with([put("/100")]);
  assert.equal(copies.mock.callCount(), 1);
});
