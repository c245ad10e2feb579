// Runs the named test files, or all, in one process. So they share one browser, and run one after the other.

import { readdirSync } from "node:fs";
import { after } from "node:test";

import { closeBrowser } from "./harness/browser.js";

after(closeBrowser);

const all = readdirSync(new URL(".", import.meta.url)).filter((name) => name.endsWith(".test.js"));
const named = process.argv.slice(2).map((name) => name.replace(/(\.test\.js)?$/, ".test.js"));
// Node runs `after` as soon as it has no more tests, so all files must register theirs together.
await Promise.all((named.length > 0 ? named : all.sort()).map((name) => import(`./${name}`)));
