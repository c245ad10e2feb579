// Refuses unknown options. JavaScript would ignore a misspelled one, and `{ ifAbsent: true }` would then overwrite.

import { invalid } from "./errors.js";

/** The compiler checks that such a list has exactly the fields of its type. */
export type Names<T> = Record<keyof T, unknown>;

export const CALL = { signal: 0, timeoutMs: 0 } as const;
export const WRITE_CALL = { ...CALL, writeId: 0 } as const;
export const CAMPAIGN = { waitMs: 0, ttlMs: 0, signal: 0 } as const;

export function checkOptions<T extends object>(what: string, given: T, names: NoInfer<Names<T>>): void {
  if (typeof given !== "object" || (given as unknown) === null) throw invalid(`${what} takes its options as an object`);
  for (const name of Object.keys(given)) {
    if (!Object.hasOwn(names, name))
      throw invalid(`${what} has no option ${name}; it has ${Object.keys(names).join(", ")}`);
  }
}

/** Splits the last arguments of a function whose options are optional and come before its work. */
export function optionsAndWork<O, W>(what: string, rest: [W] | [O, W]): [Partial<O>, W] {
  const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
  if (typeof work !== "function") throw invalid(`the last argument of ${what} must be a function`);
  return [options, work];
}
