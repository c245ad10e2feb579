// The tables that all libraries share, and the schemas that only this one has.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";
import type { Parser } from "quorate";
import { z } from "zod";
import { z as z3 } from "zod/v3";

import { Breaker, type Outcome, RetryBudget } from "../src/breaker.js";
import { KeyValueSchema } from "../src/gen/quorate/v1/common_pb.js";
import { type Parsed, parseTree } from "../src/parser.js";
import { KeyValue } from "../src/types.js";

type Keys = Record<string, string>;

interface Decoding {
  name: string;
  type: string;
  tree: Keys;
  value?: unknown;
  invalid?: string;
  except?: { typescript?: string };
}

/** Each kind of step has only some of these fields. */
interface Step extends Record<"ms" | "times" | "granted", number>, Record<"do" | "call" | "outcome", string> {
  outcomes: string[];
  expect: boolean;
}

function table(file: string): unknown {
  const folder = process.env["TABLES"] ?? assert.fail("run this file with make test");
  return JSON.parse(readFileSync(join(folder, file), "utf8"));
}

function entry<T>(known: Record<string, T>, name: string): T {
  return known[name] ?? assert.fail(`the table has the unknown ${name}`);
}

function decode(parser: Parser<unknown>, keys: Keys): Parsed<unknown> {
  const kvs = Object.entries(keys).map(([key, value]) => ({ key: Buffer.from(key), value: Buffer.from(value) }));
  const tree = kvs.map((kv) => new KeyValue(create(KeyValueSchema, kv)));
  return parseTree(parser, "/c", tree);
}

function typesOf(zod: typeof z): Record<string, z.ZodType> {
  const [integer, string, limit] = [zod.number().int(), zod.string(), 2n ** 63n];
  const nested = zod.object({ size: integer, idle: integer.default(7) });
  const fields = {
    string,
    integer,
    float: zod.number(),
    boolean: zod.boolean(),
    default_string: string.default("d"),
    default_integer: integer.default(7),
    default_boolean: zod.boolean().default(true),
    optional_string: string.nullable().default(null),
    optional_integer: integer.nullable().default(null),
    long: zod.bigint().gte(-limit).lt(limit).transform(String),
    integer_list: zod.array(integer).default([]),
    string_list: zod.array(string).default([]),
    integer_map: zod.record(string, integer).default({}),
    nested,
    optional_nested: nested.nullable().default(null),
  };
  return {
    ...Object.fromEntries(Object.entries(fields).map(([type, v]) => [type, zod.object({ v })])),
    names: zod.object({ max_size: integer.default(7), minSize: integer.default(7) }),
  };
}

test("the table of decoding holds for zod 3 and 4, also below a fallback", () => {
  for (const types of [typesOf(z), typesOf(z3 as unknown as typeof z)]) {
    for (const { name, type, tree, value, invalid, except } of table("decoding.json") as Decoding[]) {
      if (except?.typescript) continue;
      const schema = entry(types, type);
      const parsed = decode(schema, tree);
      if (invalid === undefined) assert.deepEqual({ name, ...parsed }, { name, value });
      else assert.ok("refused" in parsed && parsed.refused.some((key) => key.startsWith(invalid)), name);
      if ("refused" in parsed) assert.doesNotMatch(parsed.refused.join(), /secret/, name);
      // Without any key, the fallback is the default of the whole.
      if (Object.keys(tree).every((key) => key.endsWith("/"))) continue;
      assert.deepEqual({ name, ...decode(schema.catch("caught"), tree) }, { name, value: value ?? "caught" });
    }
  }
});

test("fallbacks, pipes, unions and coercions get the stored value", () => {
  const INVALID = Symbol("invalid");
  const caught = z.int().max(50).catch(10);
  const [file, tcp] = [z.object({ file: z.string() }), z.object({ maxSize: z.int(), pin: z.string() })];
  const tagged = z.discriminatedUnion("kind", [
    file.extend({ kind: z.literal(1) }),
    tcp.extend({ kind: z.literal(2) }),
  ]);
  const keys = { "/c/v/max-size": "1", "/c/v/pin": "2" };
  const rows: [z.ZodType, string | Keys, unknown][] = [
    [caught, "40", 40],
    [caught, "60", 10],
    [caught, "many", 10],
    [caught, "", 10],
    [caught.nullable(), "null", null],
    [caught.transform((seconds) => seconds * 1000), "40", 40_000],
    [z.int().default(5).catch(10), "", 5],
    [z.int().optional().catch(undefined), "40", 40],
    [z.string().catch("x"), "40", "40"],
    [z.boolean().catch(true), "off", false],
    [z.array(caught).catch([]), '["1", "x"]', [1, 10]],
    [z.tuple([z.string()], caught), '[1, "2"]', ["1", 2]],
    [z.lazy(() => caught).readonly(), "40", 40],
    [z.int().prefault(5), "40", 40],
    [z.int().prefault(5), "", 5],
    [z.unknown().pipe(caught), "40", 40],
    [z.preprocess((input) => input, caught), "40", 40],
    [z.preprocess((input) => String(input).split(","), z.array(z.string())), "1,2", ["1", "2"]],
    [z.stringbool().catch(true), "false", false],
    [z.union([z.int(), z.string()]), "40", "40"],
    [z.union([z.boolean(), z.int()]), "1", 1],
    [z.union([caught, z.string()]), "40", 40],
    [z.union([z.literal("auto"), z.int()]).catch("auto"), "40", 40],
    [z.union([z.literal("auto"), z.coerce.number()]), "", INVALID],
    [z.union([file, tcp]), keys, { maxSize: 1, pin: "2" }],
    [z.union([file, z.null()]), { ...keys, "/c/v": "" }, INVALID],
    [tagged, { ...keys, "/c/v/kind": "2" }, { kind: 2, maxSize: 1, pin: "2" }],
    [tcp.and(z.object({ n: caught })), { ...keys, "/c/v/n": "3" }, { maxSize: 1, pin: "2", n: 3 }],
    [tcp.strict(), keys, { maxSize: 1, pin: "2" }],
    [z.object({ "max-size": z.int(), maxSize: z.int().default(7) }), keys, { "max-size": 1, maxSize: 7 }],
    [z.record(z.string(), z.int()), "", {}],
    [z.number(), "4.0000000000000000001", 4],
    [z.number(), "9007199254740993", INVALID],
    [z.coerce.number(), "0x10", 16],
    [z.coerce.number(), "", INVALID],
    [z.coerce.number(), "yes", INVALID],
    [z.coerce.number(), { "/c": '{"v": []}' }, INVALID],
    [z.coerce.number().default(5), " ", 5],
    [z.coerce.number().nullable(), "", null],
    [z.string().pipe(z.coerce.number()), "", INVALID],
    [z.coerce.bigint(), { "/c": '{"v": 9007199254740993}' }, 9007199254740993n],
    [z.coerce.boolean(), "false", false],
    [z.coerce.string(), { "/c": '{"v": 1.10}' }, "1.10"],
    [z.coerce.date(), "", INVALID],
    [z.array(z.int()), "[".repeat(100_000) + "]".repeat(100_000), INVALID],
  ];
  for (const [row, [v, stored, expected]] of rows.entries()) {
    const parsed = decode(z.object({ v }), typeof stored === "string" ? { "/c/v": stored } : stored);
    assert.deepEqual([row, "value" in parsed ? parsed.value : { v: INVALID }], [row, { v: expected }]);
  }
});

test("a function gets past its fallbacks, but keeps its own reading of text", () => {
  const schema = z.object({ a: z.int().catch(10), b: z.boolean().catch(true), c: z.array(z.int()).catch([]) });
  const parsed = decode((input) => schema.parse(input), { "/c/a": "40", "/c/b": "no", "/c/c": "[1]" });
  assert.deepEqual(parsed, { value: { a: 40, b: false, c: [1] } });
  const milliseconds = (input: unknown): unknown => (typeof input === "string" ? Number(input) * 1000 : input);
  assert.deepEqual(decode(milliseconds, { "/c": "40" }), { value: 40_000 });
});

test("more keys need no more calls of the parser", () => {
  const keys = Object.fromEntries(Array.from({ length: 2000 }, (_, index) => [`/c/${index}`, ""]));
  const rows: [z.ZodType, unknown][] = [
    [z.string(), ""],
    [z.string().nullable(), null],
    [z.string().optional(), undefined],
    [z.array(z.int()), []],
    // This error names no field.
    [z.unknown().transform((input) => input ?? assert.fail("no text")), ""],
  ];
  for (const [item, expected] of rows) {
    let calls = 0;
    const counted = (input: unknown): unknown => (++calls > 25 ? {} : z.record(z.string(), item).parse(input));
    const value = Object.fromEntries(Object.keys(keys).map((_, index) => [index, expected]));
    assert.deepEqual(decode(counted, keys), { value });
    assert.ok(calls <= 25, `${calls} calls`);
  }
});

test("the table of the breaker and the retry budget holds", (t) => {
  const outcomes = { succeeded: "succeeded", failed: "failed", refused: "refused", dropped: "cancelled" } as const;
  let now = 1_000_000;
  const real = performance.now.bind(performance);
  // A mock would record each of the many calls.
  performance.now = () => now;
  t.after(() => (performance.now = real));
  for (const { name, steps } of table("breaker.json") as { name: string; steps: Step[] }[]) {
    const [breaker, budget] = [new Breaker(), new RetryBudget()];
    const calls: Record<string, (outcome: Outcome) => void> = {};
    for (const [index, step] of steps.entries()) {
      const where = `${name}, step ${index}`;
      const repeat = (action: () => unknown): unknown[] => Array.from({ length: step.times }, action);
      const actions: Record<string, () => unknown> = {
        wait: () => (now += step.ms),
        begin: () => (calls[step.call] = breaker.begin()),
        end: () => entry(calls, step.call)(entry(outcomes, step.outcome)),
        calls: () => repeat(() => step.outcomes.forEach((outcome) => breaker.begin()(entry(outcomes, outcome)))),
        admits: () => assert.equal(breaker.isAvailable, step.expect, where),
        earn: () => repeat(() => budget.deposit()),
        retries: () => assert.equal(repeat(() => budget.withdraw()).filter(Boolean).length, step.granted, where),
      };
      entry(actions, step.do)();
    }
  }
});
