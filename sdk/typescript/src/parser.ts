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

/** A path of the tree, or a part of a document. */
class Field {
  stored: string | Uint8Array | undefined;
  /** What the documents above say about this field. */
  member: unknown;
  readonly below = new Map<string, Field>();
  /** The readings that the parser has not refused. It gets the first. */
  #readings: unknown[] | undefined;
  #isDirectory = false;

  child(name: string): Field {
    const child = this.below.get(name) ?? new Field();
    this.below.set(name, child);
    return child;
  }

  input(): unknown {
    const [reading] = (this.#readings ??= this.#allReadings());
    const part = (name: string, member: unknown): Field => Object.assign(this.child(name), { member });
    if (Array.isArray(reading)) return reading.map((item, index) => part(String(index), item).input());
    if (!isObject(reading)) return reading;
    for (const [name, member] of Object.entries(reading)) part(name, member);
    const entries = [...this.below].flatMap(([name, field]) => {
      const value = field.input();
      // Only the last reading leaves a field out, because a record would always accept that.
      return value === undefined && field.#readings?.length === 1 ? [] : [[name, value] as const];
    });
    return Object.fromEntries(entries);
  }

  /** Moves to the next reading, if there is one. A directory that breaks a rule must not become a default. */
  refuse(issue: Issue): boolean {
    const { code, expected } = issue as Fields;
    if (!this.#readings || this.#readings.length < 2) return false;
    const wantsScalar = code === "invalid_value" || /^(string|number|bigint|boolean)$/.test(String(expected));
    if (this.#isDirectory && isObject(this.#readings[0]) && !wantsScalar) return false;
    this.#readings.shift();
    return true;
  }

  /** Keeps this reading only if `fits` agrees. */
  attempt(reading: unknown, fits: () => boolean): boolean {
    this.#readings?.unshift(reading);
    if (fits()) return true;
    this.#readings?.shift();
    return false;
  }

  *nulls(path: string[] = []): Generator<[Field, string[]]> {
    if (!this.#isDirectory && (this.stored === "" || (this.stored ?? this.member) === null)) yield [this, path];
    for (const [name, field] of this.below) yield* field.nulls([...path, name]);
  }

  #allReadings(): unknown[] {
    const own = this.stored ?? this.member;
    const isBlank = typeof this.stored === "string" && this.stored.trim() === "";
    const json = isBlank ? null : typeof own === "string" ? merge(this.member, convert(own)) : own;
    const flag = typeof own === "string" || typeof own === "number" ? flagOf(String(own)) : undefined;
    const readings = [own];
    if (json === null) readings.push(null, [], undefined);
    else if (json !== undefined && typeof json !== "string") readings.push(json);
    // The last reading gives the error, and that of a number says more.
    if (flag !== undefined) readings.push(flag, json ?? own);

    this.#isDirectory = this.below.size > 0 || (isBlank && isObject(this.member));
    if (!this.#isDirectory) return readings;
    if (isObject(json)) return [json, own];
    return own === undefined || json === null ? [merge(this.member, {}), ...readings] : readings;
  }
}

/** @internal */
export function checkParser(parser: unknown): void {
  if (typeof parser !== "function" && !("~standard" in Object(parser))) {
    throw invalid("the second argument of config must be a schema, such as zod's, or a function");
  }
}

/** @internal */
export function parseTree<T>(parser: Parser<T>, path: string, tree: Tree): Parsed<T> {
  const root = path === "/" ? "" : path;
  const top = new Field();
  for (const kv of tree) {
    // Consul stores a folder in this way.
    if (kv.key.endsWith("/") && kv.value.length === 0) continue;
    const names = kv.key === path ? [] : kv.key.slice(root.length + 1).split("/");
    const field = names.reduce((parent, name) => parent.child(name), top);
    field.stored = isUtf8(kv.value) ? kv.text.replace(/^\uFEFF/, "") : kv.value;
  }
  let outcome = parse(parser, top.input());
  while ("issues" in outcome && advance(top, outcome.issues)) outcome = parse(parser, top.input());
  // The type may have a default as a whole, or one for each field.
  if ("issues" in outcome && (top.input() ?? "") === "") outcome = parse(parser, {});
  if ("value" in outcome) return { value: withNulls(parser, top, outcome.value) };
  const keys = outcome.issues.map((issue) => [root, ...namesOf(issue)].join("/"));
  return { refused: [...new Set(keys)], cause: outcome.cause };
}

function namesOf({ path = [] }: Issue): string[] {
  return path.map((part) => String(typeof part === "object" ? part.key : part));
}

/** Returns whether a refused field has another reading. */
function advance(top: Field, issues: readonly Issue[]): boolean {
  const moved = new Set<Field>();
  for (const issue of issues) {
    const field = namesOf(issue).reduce<Field | undefined>((parent, name) => parent?.below.get(name), top);
    if (field && !moved.has(field) && field.refuse(issue)) moved.add(field);
  }
  return moved.size > 0;
}

/** An optional string or list accepts an empty value too. Only the result shows that it may have none. */
function withNulls<T>(parser: Parser<T>, top: Field, first: T): T {
  let value = first;
  for (const [field, path] of top.nulls()) {
    const isNullIn = (whole: unknown): boolean =>
      (path.reduce((part, name) => (Object(part) as Fields)[name], whole) ?? null) === null;
    const fits = (): boolean => {
      const outcome = parse(parser, top.input());
      if ("value" in outcome && isNullIn(outcome.value)) value = outcome.value;
      return isNullIn(value);
    };
    if (!isNullIn(value) && !field.attempt(null, fits)) field.attempt(undefined, fits);
  }
  return value;
}

function parse<T>(parser: Parser<T>, input: unknown): { value: T } | { issues: Issue[]; cause: unknown } {
  let cause: unknown;
  try {
    const verdict = "~standard" in parser ? now(parser["~standard"].validate(input)) : { value: now(parser(input)) };
    if (!("issues" in verdict && verdict.issues)) return { value: (verdict as { value: T }).value };
    cause = verdict;
  } catch (error) {
    cause = error;
  }
  const { issues } = Object(cause) as { issues?: unknown };
  return { issues: Array.isArray(issues) ? (issues as Issue[]) : [], cause };
}

function now<T>(result: T | Promise<T>): T {
  if (!types.isPromise(result)) return result;
  result.catch(ignore);
  throw invalid("the parser of a configuration must not be async");
}

function isObject(value: unknown): value is Fields {
  return Object.prototype.toString.call(value) === "[object Object]";
}

function merge(base: unknown, over: unknown): unknown {
  if (!isObject(base) || !isObject(over)) return over;
  const merged = Object.entries(over).map(([name, value]) => [name, merge(base[name], value)] as const);
  return { ...base, ...Object.fromEntries(merged) };
}

function flagOf(text: string): boolean | undefined {
  if (/^(true|yes|on|1)$/i.test(text.trim())) return true;
  return /^(false|no|off|0)$/i.test(text.trim()) ? false : undefined;
}

function convert(value: string): unknown {
  const text = value.trim();
  if (/^[+-]?\d+$/.test(text)) return Number.isSafeInteger(Number(text)) ? Number(text) : BigInt(text);
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
