// Checks and converts the arguments of callers. Programs in plain JavaScript have no compiler that does it.

import { randomInt } from "node:crypto";
import { inspect, types } from "node:util";

import { invalid } from "./errors.js";
import type { Bytes } from "./types.js";

/** Copies the bytes, so that all attempts send the same request even if the caller reuses its buffer. */
export function bytesOf(name: string, given: Bytes): Uint8Array {
  if (types.isUint8Array(given)) return Buffer.from(given);
  if (typeof given !== "string") throw invalid(`${name} must be a string or a Uint8Array, not ${typeof given}`);
  if (!given.isWellFormed()) throw invalid(`${name} has half of a surrogate pair; pass a Uint8Array for raw bytes`);
  return Buffer.from(given);
}

export function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString();
}

/** The longest beginning of `text` that has whole characters and at most `maxBytes` in UTF-8. */
export function cutText(text: string, maxBytes: number): string {
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(maxBytes)).read);
}

/** The error does not show the value, because it may be a password. */
export function stringOf(name: string, given: string): string {
  if (typeof given !== "string") throw invalid(`${name} must be a string, not ${typeof given}`);
  return given;
}

export function stringsOf(name: string, given: readonly string[] = []): string[] {
  if (!Array.isArray(given)) throw invalid(`${name} must be an array of strings, not ${inspect(given)}`);
  return given.map((each: string) => stringOf(`each of ${name}`, each));
}

/** Rounds up to whole milliseconds. Members take 0 as a request for their default, so it is refused unless allowed. */
export function millisecondsOf(name: string, given: number, min = 1): number {
  const ms = typeof given === "number" ? Math.ceil(given) : NaN;
  if (!Number.isSafeInteger(ms) || given < 0 || ms < min) {
    throw invalid(`${name} must be a number of milliseconds, at least ${min}, not ${inspect(given)}`);
  }
  return ms;
}

export function countOf(name: string, given: number, max: number): number {
  if (!Number.isInteger(given) || given < 1 || given > max) {
    throw invalid(`${name} must be a whole number from 1 to ${max}, not ${inspect(given)}`);
  }
  return given;
}

export function bigintOf(name: string, given: bigint): bigint {
  if (typeof given !== "bigint" || BigInt.asIntN(64, given) !== given) {
    throw invalid(`${name} must be a bigint of 64 bits, such as 12n, not ${inspect(given)}`);
  }
  return given;
}

export function choiceOf<K extends string, V>(name: string, given: K, choices: Readonly<Record<K, V>>): V {
  if (!Object.hasOwn(choices, given)) {
    throw invalid(`${name} must be one of ${Object.keys(choices).join(", ")}, not ${inspect(given)}`);
  }
  return choices[given];
}

/** A positive number of 63 bits. */
export function randomId(): bigint {
  // Node keeps a pool of random bytes for `randomInt`, but not for `randomBytes`.
  return (BigInt(randomInt(2 ** 31)) << 32n) | BigInt(randomInt(1, 2 ** 32));
}
