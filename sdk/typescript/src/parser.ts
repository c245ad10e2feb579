// Turns the keys of a tree into a value of the caller's type.
//
// JavaScript has no types at run time. So the parser first sees each value as text. A text that it refuses is offered
// again as a number, a boolean or JSON. `12345` therefore stays a string for a string field.

import { invalid } from "./errors.js";
import { Field, type Seals } from "./field.js";
import { locate, parse, search } from "./search.js";
import type { KeyValue } from "./types.js";
import { guide } from "./zod.js";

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

/** @internal */
export function checkParser(parser: unknown): void {
  if (typeof parser !== "function" && !("~standard" in Object(parser))) {
    throw invalid("the second argument of config must be a schema, such as zod's, or a function");
  }
}

/** @internal */
export function parseTree<T>(parser: Parser<T>, path: string, tree: Iterable<KeyValue>, seals?: Seals): Parsed<T> {
  try {
    const top = Field.of(path, tree, seals);
    guide(parser, top);
    let outcome = search(parser, top);
    // The type may have a default as a whole, or one for each field.
    if ("issues" in outcome && (top.input() ?? "") === "") outcome = parse(parser, {});
    if ("value" in outcome) return outcome;
    const paths = outcome.issues.map((issue) => locate(top, issue, seals?.hidesNames).path);
    return { refused: [...new Set(paths)], cause: outcome.cause };
  } catch (cause) {
    // A very deep document overflows the stack. That must not end the program that follows it.
    return { refused: [], cause };
  }
}
