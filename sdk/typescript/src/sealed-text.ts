// The type with which a field of a configuration asks for its stored text.

/**
 * The stored text of a field, which the library does not open. It may also be a plain one.
 *
 * @example
 * const Settings = z.object({ forOthers: z.instanceof(SealedText) });
 */
export class SealedText {
  /** The text as it is stored. */
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }

  /** The stored text. */
  toString(): string {
    return this.text;
  }

  /** The stored text. */
  toJSON(): string {
    return this.text;
  }
}
