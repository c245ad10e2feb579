// Turns the keys of a tree into a value of the caller's type.
//
// JavaScript has no types at run time. So the parser first sees each value as text. A text that it refuses is offered
// again as a number, a boolean or JSON. `12345` therefore stays a string for a string field.

import { isUtf8 } from "node:buffer";
import { types } from "node:util";

import type { Tree } from "./cache.js";
import { invalid } from "./errors.js";
import { ignore } from "./time.js";

interface Issue {
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

type Verdict<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/** A schema with the Standard Schema interface, such as zod's, or a function that throws. Neither may be async. */
export type Parser<T> =
  | { readonly "~standard": { readonly validate: (input: unknown) => Verdict<T> | Promise<Verdict<T>> } }
  | ((input: unknown) => T);

/** @internal `refused` has whole paths. It is empty if the parser names no field. */
export type Parsed<T> = { value: T } | { refused: string[]; cause: unknown };

type Fields = Record<string, unknown>;

/** @internal */
export function checkParser(parser: unknown): void {
  if (typeof parser !== "function" && !("~standard" in Object(parser))) {
    throw invalid("the second argument of config must be a schema, such as zod's, or a function");
  }
}

/** @internal */
export function parseTree<T>(parser: Parser<T>, path: string, tree: Tree): Parsed<T> {
  const root = path === "/" ? "" : path;
  if (tree.size === 0) {
    // The type may have a default as a whole, or one for each field.
    const whole = parse(parser, root, undefined);
    return "value" in whole ? whole : parse(parser, root, {});
  }
  const values = new Map<string, unknown>();
  for (const kv of tree) values.set(kv.key, isUtf8(kv.value) ? kv.text.replace(/^\uFEFF/, "") : kv.value);
  for (;;) {
    const parsed = parse(parser, root, nest(root, values));
    if ("value" in parsed) return parsed;
    const converted = parsed.refused.map((key) => [key, convert(values.get(key))] as const);
    const others = converted.filter(([, value]) => value !== undefined && typeof value !== "string");
    if (others.length === 0) return parsed;
    for (const [key, value] of others) values.set(key, value);
  }
}

function parse<T>(parser: Parser<T>, root: string, input: unknown): Parsed<T> {
  let cause: unknown;
  try {
    const verdict = "~standard" in parser ? now(parser["~standard"].validate(input)) : { value: now(parser(input)) };
    if (!("issues" in verdict && verdict.issues)) return { value: (verdict as { value: T }).value };
    cause = verdict;
  } catch (error) {
    cause = error;
  }
  const { issues } = Object(cause) as { issues?: unknown };
  const keyOf = ({ path = [] }: Issue): string =>
    [root, ...path.map((part) => String(typeof part === "object" ? part.key : part))].join("/");
  return { refused: Array.isArray(issues) ? [...new Set(issues.map(keyOf))] : [], cause };
}

function now<T>(result: T | Promise<T>): T {
  if (!types.isPromise(result)) return result;
  result.catch(ignore);
  throw invalid("the parser of a configuration must not be async");
}

/** A directory hides the value of its own key, which comes first in byte order. */
function nest(root: string, values: ReadonlyMap<string, unknown>): unknown {
  // Without a prototype, a key named `__proto__` is an ordinary field.
  const directory = (): Fields => Object.create(null) as Fields;
  const top = directory();
  for (const [key, value] of values) {
    const names = key.slice(root.length).split("/");
    const last = names.pop() ?? "";
    let parent = top;
    for (const name of names) {
      if (Object.getPrototypeOf(parent[name] ?? "") !== null) parent[name] = directory();
      parent = parent[name] as Fields;
    }
    parent[last] = value;
  }
  return top[""];
}

function convert(value: unknown): unknown {
  if (typeof value !== "string") return undefined;
  const text = value.trim();
  if (/^[+-]?\d+$/.test(text)) return Number.isSafeInteger(Number(text)) ? Number(text) : BigInt(text);
  try {
    return JSON.parse(/^(true|false)$/i.test(text) ? text.toLowerCase() : text);
  } catch {
    return undefined;
  }
}
