// One field of a configuration, with all the ways in which a parser may want to read it.
//
// Invariant: no reading is a string with the mark of a sealed text.

import { isUtf8 } from "node:buffer";

import { textOf } from "./arguments.js";
import { documentOf, flagOf, isObject, merge, numberOf, Numeral } from "./literals.js";
import { SealedText } from "./sealed-text.js";
import { hasMark } from "./sealed.js";
import type { KeyValue } from "./types.js";

/** A path of the tree. */
class Key {
  stored: string | Uint8Array | undefined;
  readonly below = new Map<string, Key>();
}

/** A map stands for an object. */
export type Reading = Scalar | Field[] | Map<string, Field>;
type Scalar = string | number | bigint | boolean | null | undefined | Uint8Array | SealedText;

/** What becomes of the values with the mark. */
export interface Seals {
  /** Gives the plain bytes of a value, if it has been opened. */
  reveal(value: string, path: string): Uint8Array | undefined;
  /** The values at these paths count as missing. */
  readonly leftOut: ReadonlySet<string>;
  /** A transformation can move a name out of an opened document, so errors show only stored and declared names. */
  readonly hidesNames?: boolean;
}

export function hasParts(reading: Reading): reading is Field[] | Map<string, Field> {
  return Array.isArray(reading) || reading instanceof Map;
}

export class Field {
  /** The whole path in its stored spelling, for errors. */
  readonly path: string;
  /** The readings of the parts were found with a part of the schema, and must stay. */
  isSettled = false;
  /** The names that the schema has for the parts. */
  declared: readonly string[] = [];
  readonly #key: Key | undefined;
  /** What the documents above say about this field. */
  readonly #member: unknown;
  readonly #seals: Seals | undefined;
  #readings: Reading[] | undefined;

  private constructor(path: string, key: Key | undefined, member: unknown, seals: Seals | undefined) {
    this.path = path;
    this.#key = key;
    this.#member = member;
    this.#seals = seals;
  }

  static of(path: string, tree: Iterable<KeyValue>, seals?: Seals): Field {
    const [root, top] = [path === "/" ? "" : path, new Key()];
    for (const kv of tree) {
      // Consul stores a folder in this way.
      if (kv.key.endsWith("/") && kv.value.length === 0) continue;
      if (seals?.leftOut.has(kv.key) && hasMark(kv.text)) continue;
      let key = top;
      for (const name of kv.key === path ? [] : kv.key.slice(root.length + 1).split("/")) {
        const child = key.below.get(name) ?? new Key();
        key.below.set(name, child);
        key = child;
      }
      key.stored = isUtf8(kv.value) ? kv.text : kv.value;
    }
    return new Field(root, top, undefined, seals);
  }

  /** The readings that the parser has not refused. It gets the first. */
  get readings(): Reading[] {
    return (this.#readings ??= this.#allReadings());
  }

  set readings(readings: Reading[]) {
    this.#readings = readings;
  }

  /** Whether the field says "no value". A string keeps blank text and the text `null`. */
  get isNull(): boolean {
    const [own, [reading]] = [this.#own(), this.readings];
    if (typeof reading === "string" || reading instanceof SealedText) return own === "" && this.#isStored;
    if (hasParts(reading) && (this.#key?.below.size || isObject(this.#member))) return false;
    return own === null || (typeof own === "string" && /^(null)?$/.test(own.trim()));
  }

  /** The text of the field, if it has the mark even after all that is opened. */
  get marked(): string | undefined {
    const own = this.#own();
    return hasMark(own) ? own : undefined;
  }

  /** Offers the stored text, whether it is sealed or not. */
  keepSealed(): void {
    const stored = this.#key?.stored ?? this.#member;
    const readings = typeof stored === "string" ? [stored] : this.readings;
    this.readings = readings.map((each) => (typeof each === "string" ? new SealedText(each) : each));
  }

  /** The same field before any refusal. */
  fresh(): Field {
    return new Field(this.path, this.#key, this.#member, this.#seals);
  }

  input(): unknown {
    return inputOf(this.readings[0]);
  }

  part(name: string): Field | undefined {
    const [reading] = this.readings;
    if (!hasParts(reading)) return undefined;
    return Array.isArray(reading) ? reading[Number(name)] : reading.get(name);
  }

  /** Moves to the next reading, if there is one. A directory that breaks a rule must not become a default. */
  refuse({ code, expected }: { code?: unknown; expected?: unknown }): boolean {
    if (this.readings[0] instanceof Map) {
      if (/^(array|tuple)$/i.test(String(expected))) return this.items() !== undefined;
      if (code !== "invalid_value" && !/^(string|number|bigint|boolean)$/.test(String(expected))) return false;
    }
    if (this.readings.length < 2) return false;
    this.readings.shift();
    return true;
  }

  /** The parts of a field that must be a list. Without a document, they are the keys below it. */
  items(): Field[] | undefined {
    const [first] = this.readings;
    if (!(first instanceof Map)) return this.readings.find((reading) => Array.isArray(reading));
    if (!this.readings.includes(undefined) || isObject(this.#member)) return undefined;
    const rank = (name: string): bigint => (/^\d+$/.test(name) ? BigInt(name) : -1n);
    const items = [...first].sort(([a], [b]) => Number(rank(a) - rank(b)) || byBytes(a, b)).map(([, item]) => item);
    this.readings = [items];
    return items;
  }

  /** The parts of a field that must be an object. Other spellings of the `declared` names are renamed. */
  members(declared: readonly string[] = []): Map<string, Field> | undefined {
    const members = this.readings.find((reading) => reading instanceof Map);
    if (!members || declared.length === 0) return members;
    this.declared = declared;
    const [exact, others] = [new Set(declared), new Map<string, string[]>()];
    for (const name of [...members.keys()].filter((each) => !exact.has(each)).sort(byBytes)) {
      others.set(loose(name), [...(others.get(loose(name)) ?? []), name]);
    }
    for (const name of declared) {
      const spellings = others.get(loose(name));
      if (!spellings) continue;
      const fields = [name, ...spellings].flatMap((each) => members.get(each) ?? []);
      const inDocument = fields.find((field) => field.#member !== undefined);
      const winner = fields.find((field) => field.#key) ?? inDocument;
      for (const spelling of spellings) members.delete(spelling);
      const member = inDocument && inDocument.#member;
      if (winner) members.set(name, new Field(winner.path, winner.#key, member, this.#seals));
    }
    return members;
  }

  get #isStored(): boolean {
    return this.#key?.stored !== undefined;
  }

  /** The value of the key, or else of the document above. Plain bytes take the place of their sealed text. */
  #own(): unknown {
    let own = this.#isStored ? withoutBom(this.#key?.stored) : this.#member;
    while (hasMark(own)) {
      const plain = this.#seals?.reveal(own, this.path);
      if (!plain) break;
      own = isUtf8(plain) ? withoutBom(textOf(plain)) : plain;
    }
    return own;
  }

  #allReadings(): Reading[] {
    const [own, below] = [this.#own(), this.#key?.below];
    const isBlank = this.#isStored && typeof own === "string" && own.trim() === "";
    const json = isBlank ? null : typeof own === "string" ? merge(this.#member, documentOf(own.trim())) : own;
    const text = typeof own === "string" && !hasMark(own) ? [own] : [];
    const part = (name: string, member: unknown): Field =>
      new Field(`${this.path}/${name}`, below?.get(name), member, this.#seals);
    const entriesOf = (document: object): [string, unknown][] =>
      Object.entries(document).filter(
        ([name, member]) => !(this.#seals?.leftOut.has(`${this.path}/${name}`) && hasMark(member)),
      );
    const object = (document: unknown): Reading => {
      const members = new Map(isObject(document) ? entriesOf(document) : []);
      const names = new Set([...(below?.keys() ?? []), ...members.keys()]);
      return new Map([...names].map((name) => [name, part(name, members.get(name))]));
    };

    if (Array.isArray(json)) return [...text, entriesOf(json).map(([index, item]) => part(index, item))];
    if (isObject(json)) return below?.size ? [object(json), ...text] : [...text, object(json)];
    // No field binds this value, so the parser drops it.
    if (hasMark(own)) return [NaN];
    if (own !== undefined && json !== null) return scalarsOf(own as string | boolean | Numeral | Uint8Array);
    const nulls = own === undefined ? [undefined] : [...text, null, [], undefined];
    return below?.size || (isBlank && isObject(this.#member)) ? [object(this.#member), ...nulls] : nulls;
  }
}

export function inputOf(reading: Reading): unknown {
  if (!hasParts(reading)) return reading;
  if (Array.isArray(reading)) return reading.map((item) => item.input());
  // Only the last reading leaves a field out, because a record would always accept that.
  const present = [...reading].filter(([, { readings }]) => readings.length > 1 || readings[0] !== undefined);
  return Object.fromEntries(present.map(([name, field]) => [name, field.input()]));
}

/** The last reading gives the error, and that of a number says most. */
function scalarsOf(own: string | boolean | Numeral | Uint8Array): Reading[] {
  if (typeof own === "boolean") return [own, String(own), own];
  if (typeof own !== "string" && !(own instanceof Numeral)) return [own];
  const text = typeof own === "string" ? own.trim() : own.text;
  const [{ float, whole }, flag] = [numberOf(text), flagOf(text)];
  // A long id must not lose its last digits.
  const number = float !== undefined && /^[+-]?[\d_]+$/.test(text) && BigInt(float) !== whole ? undefined : float;
  const readings = typeof own === "string" ? [own, number, whole, flag, number] : [float, whole, flag, text, float];
  return readings.filter((reading) => reading !== undefined);
}

function withoutBom(value: unknown): unknown {
  return typeof value === "string" ? value.replace(/^\uFEFF/, "") : value;
}

function loose(name: string): string {
  return name.replace(/[-_]/g, "").toLowerCase();
}

function byBytes(a: string, b: string): number {
  return Buffer.compare(Buffer.from(a), Buffer.from(b));
}
