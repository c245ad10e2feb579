// Parses the trees of one configuration, and opens the sealed values that its parser binds.
//
// age is asynchronous, and parsers are not. So the owner first opens all that is `missing`, and then calls `parse`.
//
// Invariants:
// - A bound value that does not open makes the tree invalid, even below a fallback.
// - The exception is a value without a type that `quorate exec` has opened. It counts as missing.
// - Plain texts are kept only for the trees of the last `missing`. A change of another key costs no key exchange.
// - An outcome that is invalid shows no plain text: no error of the parser, and no name from an opened document.

import type { Tree } from "./cache.js";
import { Field } from "./field.js";
import { type Parsed, type Parser, parseTree } from "./parser.js";
import { hasMark, sealedTextOf, SealFault, unseal } from "./sealed.js";
import type { SealingState } from "./settings.js";
import { sealsBoundBy } from "./zod.js";

/** A bound field with the mark. `text` is missing if the field is not just one sealed text. */
interface Seal {
  readonly path: string;
  readonly text: string | undefined;
}

interface BoundSeals {
  /** A document comes before its parts. */
  readonly opened: Seal[];
  readonly shut: Seal[];
  readonly leftOut: ReadonlySet<string>;
}

/** `why` names the first key that does not open, and the cause. With `mayOpenLater`, a new identity may help. */
export type Decoded<T> = Parsed<T> & { why?: string; mayOpenLater?: boolean };

export class Decoder<T> {
  readonly #parser: Parser<T>;
  readonly #path: string;
  readonly #sealing: SealingState;
  /** By sealed text. */
  readonly #results = new Map<string, Uint8Array | SealFault>();

  constructor(parser: Parser<T>, path: string, sealing: SealingState) {
    this.#parser = parser;
    this.#path = path;
    this.#sealing = sealing;
  }

  /** The sealed texts that these trees need, and that were not tried yet. An opened document may show further ones. */
  missing(trees: readonly Tree[]): string[] {
    const seals = trees.map((tree) => this.#sealsOf(tree)).flatMap(({ opened, shut }) => [...opened, ...shut]);
    const needed = new Set(seals.flatMap(({ text }) => text ?? []));
    for (const text of this.#results.keys()) if (!needed.has(text)) this.#results.delete(text);
    return [...needed].filter((text) => !this.#results.has(text));
  }

  async open(texts: readonly string[]): Promise<void> {
    for (const text of texts) {
      const result = await unseal(text, this.#sealing.identityFile);
      this.#results.set(text, result);
      if (!(result instanceof SealFault)) this.#sealing.hasOpened = true;
    }
  }

  async openAll(trees: readonly Tree[]): Promise<void> {
    for (let texts = this.missing(trees); texts.length > 0; texts = this.missing(trees)) await this.open(texts);
  }

  /** The next `open` tries these texts again, because the identity file may have been replaced. */
  forgetFaults(): void {
    for (const [text, result] of this.#results) if (result instanceof SealFault) this.#results.delete(text);
  }

  parse(tree: Tree): Decoded<T> {
    const { opened, shut, leftOut } = this.#sealsOf(tree);
    const outside = (path: string): string => {
      const document = opened.find((seal) => path.startsWith(`${seal.path}/`));
      return document ? `${document.path}/*` : path;
    };
    const [first] = shut;
    if (first) {
      const fault = first.text === undefined ? undefined : this.#results.get(first.text);
      const cause =
        fault instanceof SealFault ? fault.message : "has a sealed text in other text; seal the whole value";
      const refused = [...new Set(shut.map(({ path }) => outside(path)))];
      const why = `${outside(first.path) || "/"} ${cause}`;
      return { refused, cause: undefined, why, mayOpenLater: fault instanceof SealFault };
    }
    const seals = { reveal: (value: string) => this.#plainOf(value), leftOut, hidesNames: opened.length > 0 };
    const parsed = parseTree(this.#parser, this.#path, tree, seals);
    if ("value" in parsed || opened.length === 0) return parsed;
    return { refused: [...new Set(parsed.refused.map(outside))], cause: undefined };
  }

  #plainOf(value: string): Uint8Array | undefined {
    const result = this.#results.get(sealedTextOf(value) ?? "");
    return result instanceof SealFault ? undefined : result;
  }

  #sealsOf(tree: Tree, leftOut: ReadonlySet<string> = new Set()): BoundSeals {
    const [opened, shut, missing] = [new Array<Seal>(), new Array<Seal>(), new Set(leftOut)];
    const keys = [...tree].filter(({ text }) => hasMark(text)).map(({ key }) => key);
    if (keys.length === 0) return { opened, shut, leftOut };
    const keysOfExec = keys.filter((key) => this.#sealing.openedPaths.some((path) => isWithin(key, path)));
    const reveal = (value: string, path: string): Uint8Array | undefined => {
      const plain = this.#plainOf(value);
      if (plain) opened.push({ path, text: sealedTextOf(value) });
      return plain;
    };
    try {
      for (const { field, hasType } of sealsBoundBy(this.#parser, Field.of(this.#path, tree, { reveal, leftOut }))) {
        const { path, marked = "" } = field;
        if (!hasType && !leftOut.has(path) && keysOfExec.some((key) => isWithin(path, key))) missing.add(path);
        else shut.push({ path, text: sealedTextOf(marked) });
      }
    } catch {
      // A very deep document overflows the stack. Its sealed values are unknown, so it cannot be valid.
      shut.push({ path: this.#path, text: undefined });
    }
    // A value that is left out may have hidden further sealed values, such as those of the keys below it.
    return shut.length === 0 && missing.size > leftOut.size ? this.#sealsOf(tree, missing) : { opened, shut, leftOut };
  }
}

function isWithin(path: string, directory: string): boolean {
  return path === directory || path.startsWith(directory === "/" ? "/" : `${directory}/`);
}
