// Prints the public API of the built package, with one promise in each line.

import ts from "typescript";

const entries = ["index", "testing", "undici"];
const file = (entry: string): string => `dist/src/${entry}.d.ts`;
const program = ts.createProgram(entries.map(file), { strict: true, module: ts.ModuleKind.NodeNext, types: ["node"] });
const checker = program.getTypeChecker();

const shown = (type: ts.Type): string => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation);
const isOurs = (declaration: ts.Declaration): boolean => declaration.getSourceFile().fileName.includes("dist/src/");

function describe(name: string, type: ts.Type): void {
  if (type.isUnion()) {
    for (const part of type.types) console.log(`${name} may be ${shown(part)}`);
    return;
  }
  for (const signature of [...type.getCallSignatures(), ...type.getConstructSignatures()]) {
    console.log(name + checker.signatureToString(signature, undefined, ts.TypeFormatFlags.NoTruncation));
  }
  const required = [];
  for (const property of type.getProperties()) {
    const declaration = property.declarations?.find(isOurs);
    if (!declaration || ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.Private) continue;
    const member = checker.symbolToString(property);
    if (member.startsWith("#")) continue;
    const isOptional = (property.flags & ts.SymbolFlags.Optional) !== 0;
    if (!isOptional) required.push(member);
    console.log(`${name}.${member}${isOptional ? "?" : ""}: ${shown(checker.getTypeOfSymbol(property))}`);
  }
  // Programs create objects of these types, so a new required property breaks them.
  if (/Options$|^New/.test(name)) console.log(`${name} requires {${required.sort().join(", ")}}`);
}

for (const entry of entries) {
  const source = program.getSourceFile(file(entry));
  const module = source && checker.getSymbolAtLocation(source);
  if (!module) throw new Error(`${file(entry)} is missing`);
  const values = (await import(`../src/${entry}.js`)) as object;
  for (const exported of checker.getExportsOfModule(module)) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const isValue = exported.name in values;
    console.log(`${entry} exports the ${isValue ? "value" : "type"} ${exported.name}`);
    if (isValue) describe(exported.name, checker.getTypeOfSymbol(symbol));
    if (symbol.flags & ts.SymbolFlags.Type) describe(exported.name, checker.getDeclaredTypeOfSymbol(symbol));
  }
}
