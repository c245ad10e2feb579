// Node 20 defines the symbols of `using` only in its main context, and Jest runs tests in another one.
// Each entry of the package loads this file first, because classes read the symbols when they are defined.

for (const name of ["dispose", "asyncDispose"]) {
  if (!(name in Symbol)) Reflect.set(Symbol, name, Symbol.for(`nodejs.${name}`));
}
