// Reads from a schema of zod 3 or 4 what its issues do not show: the names of fields, fallbacks, unions and coercions.
// The schema also says which sealed values the program needs.
//
// Invariants:
// - This file only chooses readings. The caller's whole schema still checks them, and makes the value.
// - An unknown kind of schema changes no reading, and binds all that its field holds. So does a function.
// - The package does not depend on zod.

import { type Field, hasParts, inputOf, type Reading } from "./field.js";
import type { Parser } from "./parser.js";
import { SealedText } from "./sealed-text.js";
import { parse, search } from "./search.js";

type Schema = Parser<unknown>;
type Shape = Record<string, Schema>;
type Part = "innerType" | "in" | "out" | "left" | "right" | "element" | "rest" | "valueType" | "catchall";

/** The definition of a schema, as zod 4 publishes it for libraries. */
interface Definition extends Partial<Record<Part, Schema>> {
  type?: string;
  shape?: Shape;
  items?: Schema[];
  options?: Schema[];
  discriminator?: string;
  coerce?: boolean;
  unknownKeys?: string;
  getter?: () => Schema;
}

interface Definition3 extends Omit<Definition, "type" | "shape"> {
  typeName?: string;
  type?: Schema;
  shape?: () => Shape;
  schema?: Schema;
  effect?: { type: string };
}

/** These schemas read a field's own text, and nothing below it. */
const SCALAR = /^(string|number|bigint|boolean|date|(native)?enum|literal|template_literal)$/;
/** These accept no text. */
const EMPTY = /^(never|null|undefined|void)$/;
/** These say nothing about their value. Functions, and the schemas of other libraries, have no kind. */
const UNTYPED = /^(unknown|any|)$/;

interface Bound {
  readonly field: Field;
  readonly hasType: boolean;
}

/** Yields the fields that a schema binds, and that still have the mark. A union binds what any of its options binds. */
export function* sealsBoundBy(schema: Schema | undefined, field: Field): Generator<Bound> {
  const def = definitionOf(schema);
  if (EMPTY.test(def.type ?? "") || (schema && asksForSealedText(schema, def))) return;
  const [wrapped, isScalar] = [wrappedBy(def), SCALAR.test(def.type ?? "")];
  if (wrapped.length > 0) for (const each of wrapped) yield* sealsBoundBy(each, field.fresh());
  else if (field.marked !== undefined && (isScalar || !field.readings.some(hasParts)))
    yield { field, hasType: !UNTYPED.test(def.type ?? "") };
  else if (!isScalar) for (const [each, part] of boundParts(def, field)) yield* sealsBoundBy(each, part);
}

/** The schemas that get the same input. */
function wrappedBy(def: Definition): Schema[] {
  // zod 3 has the element of an array where wrappers have their schema.
  if (def.type === "array") return [];
  const passesOn = /^(unknown|any)$/.test(definitionOf(def.in).type ?? "");
  const wrapped = def.options ?? [def.left, def.right, passesOn ? def.out : def.in, def.innerType, def.getter?.()];
  return wrapped.filter((each) => each !== undefined);
}

function boundParts(def: Definition, field: Field): [Schema | undefined, Field][] {
  if (def.type === "array" || def.type === "tuple") {
    return field.items()?.map((item, index) => [def.element ?? def.items?.[index] ?? def.rest, item]) ?? [];
  }
  if (def.type !== "object") {
    const parts = field.readings.filter(hasParts).flatMap((reading) => [...reading.values()]);
    return parts.map((part) => [def.valueType, part]);
  }
  const shape = new Map(Object.entries(def.shape ?? {}));
  return [...(field.members([...shape.keys()]) ?? [])].flatMap(([name, part]): [Schema | undefined, Field][] => {
    const schema = shape.get(name) ?? def.catchall;
    if (!shape.has(name) && def.unknownKeys === "passthrough") return [[undefined, part]];
    return schema ? [[schema, part]] : [];
  });
}

/** The definition of `z.instanceof(SealedText)` does not show its class, so this tries it. */
function asksForSealedText(schema: Schema, { type, innerType }: Definition): boolean {
  if (type !== "custom" && !(type === "effects" && definitionOf(innerType).type === "any")) return false;
  return "value" in parse(schema, new SealedText("")) && "issues" in parse(schema, { text: "" });
}

/** Narrows the readings of a field and its parts. `takesNull` says that an enclosing schema handles null. */
export function guide(schema: Schema | undefined, field: Field, takesNull = false): void {
  if (!schema) return;
  const def = definitionOf(schema);
  if (asksForSealedText(schema, def)) return field.keepSealed();
  if (def.type === "number") refuseRounding(schema, field);
  if (def.coerce) return limitCoercion(def.type, field, takesNull);
  switch (def.type) {
    case "object": {
      const shape = new Map(Object.entries(def.shape ?? {}));
      return field.members([...shape.keys()])?.forEach((part, name) => guide(shape.get(name) ?? def.catchall, part));
    }
    case "record":
      // Null is an empty map, as it is an empty list.
      if (field.readings.includes(null))
        field.readings = field.readings.map((each) => (Array.isArray(each) ? new Map<string, Field>() : each));
      return field.members()?.forEach((part) => guide(def.valueType, part));
    case "array":
    case "tuple":
      return field.items()?.forEach((item, index) => guide(def.element ?? def.items?.[index] ?? def.rest, item));
    case "union":
    case "discriminatedunion":
      return chooseOption(schema, field, takesNull);
    case "intersection":
      return [def.left, def.right].forEach((side) => guide(side, field, takesNull));
    case "catch":
      return void settle(def.innerType, field);
    case "pipe":
    case "pipeline": {
      const [{ type: from }, to] = [definitionOf(def.in), definitionOf(def.out)];
      const passesOn =
        from === "unknown" || from === "any" || (from === "string" && to.coerce && to.type !== "boolean");
      return guide(passesOn ? def.out : def.in, field, takesNull);
    }
    default:
      return guide(def.innerType ?? def.getter?.(), field, takesNull || def.type === "nullable");
  }
}

function definitionOf(schema: Schema | undefined): Definition {
  const { _zod: four, _def: three } = Object(schema) as { _zod?: { def: Definition }; _def?: Definition3 };
  if (four || !three?.typeName) return four?.def ?? {};
  const type = three.typeName.replace(/^Zod/, "").toLowerCase();
  const wrapped = three.effect?.type === "preprocess" ? undefined : (three.schema ?? three.type);
  return { ...three, type, shape: three.shape?.(), element: three.type, innerType: three.innerType ?? wrapped };
}

/** Finds the readings for a schema whose issues the whole schema hides. Returns whether it accepts them. */
function settle(schema: Schema | undefined, field: Field): boolean {
  guide(schema, field);
  const isValid = schema !== undefined && "value" in search(schema, field);
  field.isSettled = true;
  return isValid;
}

/** Takes the option with the earliest reading, so text stays text if an option is a string. */
function chooseOption(union: Schema, field: Field, takesNull: boolean): void {
  const { options: all = [], discriminator } = definitionOf(union);
  const options = all.filter((option) => {
    const tag = discriminator && field.members([discriminator])?.get(discriminator);
    const literal = discriminator && definitionOf(option).shape?.[discriminator];
    return !tag || !literal || settle(literal, tag.fresh());
  });
  if (options.length === 1) return guide(options[0], field, takesNull);

  const kindOf = (reading: Reading): string => Object.prototype.toString.call(reading);
  const kinds = [...field.readings, [], new Map<string, Field>(), undefined, null].map(kindOf);
  const rank = ({ readings }: Field): number => kinds.indexOf(kindOf(readings[0]));
  let best: Field | undefined;
  for (const option of options) {
    const trial = field.fresh();
    // A directory that fits no object must not become null.
    if (!settle(option, trial) || (hasParts(field.readings[0]) && !hasParts(trial.readings[0]))) continue;
    if (!best || rank(trial) < rank(best)) best = trial;
    // An option with a fallback or a coercion would also take the text that is meant for a later one.
    if (rank(trial) === 0 || "value" in parse(option, field.input())) break;
  }
  if (best) [field.readings, field.isSettled] = [best.readings, true];
  else keep(field, (each) => (each === null && takesNull) || "issues" in parse(union, inputOf(each)));
}

/** JavaScript would make 0 of an empty key, true of `false`, and `1.1` of `1.10`. */
function limitCoercion(type: string | undefined, field: Field, takesNull: boolean): void {
  const fits = (reading: Reading): boolean => {
    if (reading === null) return takesNull;
    if (reading === undefined || typeof reading === type) return true;
    if (type === "boolean" || type === "string") return false;
    return typeof reading === "string" ? reading.trim() !== "" : type === "date" && typeof reading === "number";
  };
  if (!keep(field, fits) && type !== "boolean" && type !== "string") field.readings = [NaN];
}

/** A number with many digits can round to a whole one, which an integer must not accept. */
function refuseRounding(schema: Schema, field: Field): void {
  const whole = field.readings.find((reading) => typeof reading === "number" && Number.isInteger(reading));
  if (typeof whole !== "number" || field.fresh().readings.includes(BigInt(whole))) return;
  const outcome = parse(schema, 0.5);
  if ("issues" in outcome && outcome.issues.some(({ expected }) => expected === "int" || expected === "integer"))
    field.readings = [0.5];
}

/** Changes nothing and returns false if no reading would stay. */
function keep(field: Field, stays: (reading: Reading) => boolean): boolean {
  const readings = field.readings.filter(stays);
  if (readings.length > 0) field.readings = readings;
  return readings.length > 0;
}
