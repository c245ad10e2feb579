// Finds the readings that a parser accepts, only by calling it.
//
// Invariant: one call tests many fields. A call for each field would take quadratic time, and block the event loop.

import { isDeepStrictEqual, types } from "node:util";

import { invalid } from "./errors.js";
import { type Field, hasParts, inputOf, type Reading } from "./field.js";
import type { Parser } from "./parser.js";
import { ignore } from "./time.js";

/** If a parser names no field, a batch of trials is halved. Its calls then parse about this many fields in all. */
const TRIAL_FIELDS_MAX = 20_000;
/** A parser that names its fields needs three calls for a batch. */
const TRIAL_CALLS_MIN = 6;

interface Issue {
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[];
  readonly code?: unknown;
  readonly expected?: unknown;
}

type Outcome<T> = { value: T } | { issues: Issue[]; cause: unknown };

/** A field, and the names that lead to it in the parser's input. */
interface Located {
  readonly field: Field;
  readonly names: string[];
}

/** Another reading of an accepted field. It stays only if the parser's value has `result` at that field. */
interface Trial extends Located {
  readonly reading: Reading;
  readonly result: unknown;
}

export function parse<T>(parser: Parser<T>, input: unknown): Outcome<T> {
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

/** Leaves each field at the reading that has given the outcome. */
export function search<T>(parser: Parser<T>, top: Field): Outcome<T> {
  let outcome = parse(parser, top.input());
  while ("issues" in outcome && advance(top, outcome.issues)) outcome = parse(parser, top.input());
  if ("issues" in outcome) return outcome;
  const trials = new Trials(parser, top, outcome.value);
  trials.avoidFallbacks();
  trials.preferNulls();
  return { value: trials.value };
}

/** The field that an issue names, if it exists, and its whole path. With `hidesNames`, an unknown name becomes `*`. */
export function locate(top: Field, issue: Issue, hidesNames = false): { field: Field | undefined; path: string } {
  let [field, path]: [Field | undefined, string] = [top, top.path];
  for (const part of issue.path ?? []) {
    const name = String(typeof part === "object" ? part.key : part);
    const isDeclared = field?.declared.includes(name);
    field = field?.part(name);
    if (hidesNames && !field && !isDeclared) return { field, path: `${path}/*` };
    path = field?.path ?? `${path}/${name}`;
  }
  return { field, path };
}

/** Returns whether a refused field has another reading. */
function advance(top: Field, issues: readonly Issue[]): boolean {
  const moved = new Set<Field>();
  for (const issue of issues) {
    const { field } = locate(top, issue);
    if (field && !moved.has(field) && field.refuse(issue)) moved.add(field);
  }
  return moved.size > 0;
}

/** Improves a valid value. */
class Trials<T> {
  value: T;
  readonly #parser: Parser<T>;
  readonly #top: Field;
  readonly #fields: Located[];

  constructor(parser: Parser<T>, top: Field, value: T) {
    this.value = value;
    this.#parser = parser;
    this.#top = top;
    this.#fields = [{ field: top, names: [] }];
    for (const { field, names } of this.#fields) {
      const [reading] = field.readings;
      if (field.isSettled || !hasParts(reading)) continue;
      for (const [name, part] of reading.entries()) this.#fields.push({ field: part, names: [...names, String(name)] });
    }
  }

  /** A field with a fallback refuses nothing. But it passes on the converted text, and treats the text like nonsense. */
  avoidFallbacks(): void {
    const converted = this.#fields.flatMap(({ field, names }) => {
      const [[text, ...others], shown] = [field.readings, at(this.value, names)];
      const reading = others.find((other) => typeof other === typeof shown);
      if (field.isSettled || typeof text !== "string" || shown === null || (reading ?? null) === null) return [];
      const result = inputOf(reading);
      return isDeepStrictEqual(result, shown) ? [] : [{ field, names, reading, result, shown }];
    });
    const nonsense = this.#run(converted, false).map((real) => ({ ...real, reading: "?", result: real.shown, real }));
    this.#run(this.#run(nonsense, false).map(({ real }) => real));
  }

  /** An optional string or list accepts an empty value too. Only the result shows that it may have none. */
  preferNulls(): void {
    for (const reading of [null, undefined]) {
      const open = this.#fields.filter(({ field, names }) => field.isNull && at(this.value, names) !== null);
      this.#run(open.map((located) => ({ ...located, reading, result: null })));
    }
  }

  /** Returns the trials that give their results. With `keeps`, their readings stay. */
  #run<R extends Trial>(all: R[], keeps = true): R[] {
    let callsLeft = Math.max(TRIAL_CALLS_MIN, TRIAL_FIELDS_MAX / this.#fields.length);
    const attempt = (batch: R[]): R[] => {
      if (batch.length === 0 || callsLeft-- <= 0) return [];
      for (const { field, reading } of batch) field.readings.unshift(reading);
      const outcome = parse(this.#parser, this.#top.input());
      const named = new Set("issues" in outcome ? outcome.issues.map((issue) => locate(this.#top, issue).field) : []);
      const rest = batch.filter(({ field, names, result }) =>
        "value" in outcome ? isDeepStrictEqual(at(outcome.value, names), result) : !named.has(field),
      );
      const fits = "value" in outcome && rest.length === batch.length;
      if (fits && keeps) this.value = outcome.value;
      else for (const { field } of batch) field.readings.shift();
      if (fits) return batch;
      if (rest.length < batch.length) return attempt(rest);
      const half = batch.length >> 1;
      return half === 0 ? [] : [...attempt(batch.slice(0, half)), ...attempt(batch.slice(half))];
    };
    return attempt(all);
  }
}

/** A missing part is null. */
function at(value: unknown, names: string[]): unknown {
  return names.reduce((part, name) => (Object(part) as Record<string, unknown>)[name], value) ?? null;
}

function now<T>(result: T | Promise<T>): T {
  if (!types.isPromise(result)) return result;
  result.catch(ignore);
  throw invalid("the parser of a configuration must not be async");
}
