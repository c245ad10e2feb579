// Numbers, booleans and JSON in the text of a configuration. sdk/conformance/tables/README.md has the grammar.

const NUMBER = /^([+-]?)(?=\.?\d)(\d*)(?:\.(\d*))?(?:e([+-]?\d+))?$/i;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** A number in a document. Its spelling stays, because `1.10` may be meant as text. */
export class Numeral {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return Object.prototype.toString.call(value) === "[object Object]" && !(value instanceof Numeral);
}

/** Returns the JSON object, array or null that a text has. */
export function documentOf(text: string): unknown {
  if (!/^(null$|[[{])/.test(text)) return undefined;
  try {
    // The replacement below would hide a malformed number.
    JSON.parse(text);
    const numerals: Numeral[] = [];
    const indexed = text.replace(STRING_OR_NUMBER, (token) =>
      token.startsWith('"') ? token : String(numerals.push(new Numeral(token)) - 1),
    );
    return JSON.parse(indexed, (_, value: unknown) => (typeof value === "number" ? numerals[value] : value));
  } catch {
    return undefined;
  }
}

export function merge(base: unknown, over: unknown): unknown {
  if (!isObject(base) || !isObject(over)) return over;
  const merged = Object.entries(over).map(([name, value]) => [name, merge(base[name], value)] as const);
  return { ...base, ...Object.fromEntries(merged) };
}

export function flagOf(text: string): boolean | undefined {
  if (/^(true|yes|on|1)$/i.test(text)) return true;
  return /^(false|no|off|0)$/i.test(text) ? false : undefined;
}

/** `float` is finite, and `whole` is exact. */
export function numberOf(given: string): { float?: number; whole?: bigint } {
  const text = given.replace(/(?<=\d)_(?=\d)/g, "");
  const [match, sign = "", before = "", after = "", exponent = "0"] = NUMBER.exec(text) ?? [];
  const float = Number(text);
  if (match === undefined) return {};
  // These two cases bound the exponent.
  if (!Number.isFinite(float)) return text === sign + before ? { whole: BigInt(text) } : {};
  if (Math.abs(float) < 1) return /[1-9]/.test(before + after) ? { float } : { float, whole: 0n };
  const point = before.length + Number(exponent);
  const digits = (before + after).padEnd(point, "0");
  return /[1-9]/.test(digits.slice(point)) ? { float } : { float, whole: BigInt(sign + digits.slice(0, point)) };
}
