// Installs the package into empty projects outside of the checkout, and runs the examples of the README there.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { cp, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, describe, test } from "node:test";
import { pathToFileURL } from "node:url";

import { generateIdentity } from "age-encryption";
import { startMember } from "quorate/testing";

import { seal } from "./seal.js";
import { PATIENT, run, variablesFor } from "./support.js";

const { TARBALL, SOURCE, QUORATE_BIN } = process.env;
assert.ok(TARBALL && SOURCE, "run this file with make test-install");

const EXAMPLES = ["jobs.ts", "helper.ts"];
const root = await mkdtemp(join(tmpdir(), "quorate-install-"));
after(() => rm(root, { recursive: true }));

const { resolve } = createRequire(import.meta.url);
const readme = await readFile(join(SOURCE, "README.md"), "utf8");

function exampleBelow(heading: string): string {
  const example = new RegExp(`^## ${heading}$[^]*?^\`\`\`ts\\n([^]*?)^\`\`\`$`, "m").exec(readme)?.[1];
  return example ?? assert.fail(`the README has no example below "${heading}"`);
}

async function install(name: string, ...sources: string[]): Promise<string> {
  const project = join(root, name);
  await mkdir(project);
  await writeFile(join(project, "package.json"), JSON.stringify({ private: true, type: "module" }));
  // The variables also reach the npm that builds a git dependency.
  const quiet = { npm_config_prefer_offline: "true", npm_config_audit: "false", npm_config_update_notifier: "false" };
  await run("npm", ["install", ...sources], quiet, project);
  await writeFile(join(project, "jobs.ts"), exampleBelow("The three jobs"));
  await writeFile(join(project, "helper.ts"), exampleBelow("Test your program"));
  return project;
}

async function compile(project: string, files: string[], ...flags: string[]): Promise<void> {
  const types = ["--typeRoots", dirname(dirname(resolve("@types/node/package.json"))), "--types", "node"];
  const common = ["--target", "es2022", "--lib", "es2022", "--module", "nodenext", "--strict", ...types];
  await run(process.execPath, [resolve("typescript/bin/tsc"), ...common, ...flags, ...files], {}, project);
}

async function runJobs(project: string): Promise<void> {
  await using member = await startMember(PATIENT);
  const output = await run(process.execPath, ["jobs.js"], variablesFor(member.endpoint), project);
  assert.match(output, /^pool size: 20\norders is at 10\.0\.0\.7:8080\nbackup with token \d+n\n$/);
  const q = await member.connect(PATIENT);
  assert.equal((await q.get("/backup/last"))?.text, "today");
}

async function runWithoutAge(project: string): Promise<void> {
  await using member = await startMember(PATIENT);
  const identity = await generateIdentity();
  await writeFile(join(project, "identity"), identity);
  await (await member.connect(PATIENT)).put("/c", await seal("secret", identity));
  const code = `
    import { connect } from "quorate";
    const q = await connect({ identityFile: "identity" });
    await q.config("/c", String).catch((error) => console.log(error.message));
    await q.close();`;
  const args = ["--input-type=module", "--eval", code];
  assert.match(await run(process.execPath, args, variablesFor(member.endpoint), project), /npm install age-encryption/);
}

/** One test is CommonJS from the compiler's old resolution, which ignores `exports`. The other is an ES module. */
async function runInJest(project: string): Promise<void> {
  const required = `
    import { LockBusyError } from "quorate";
    import { startMember } from "quorate/testing";
    declare const test: any, expect: any;
    test("require", async () => {
      await using member = await startMember({ timeoutMs: 60_000 });
      const q = await member.connect({ timeoutMs: 60_000 });
      await q.put(Buffer.from("/k"), new TextEncoder().encode("v"));
      expect((await q.get("/k"))?.text).toBe("v");
      await q.lock("l", { ttlMs: 600_000 });
      await expect(q.lock("l", { waitMs: 0 })).rejects.toBeInstanceOf(LockBusyError);
    });`;
  const imported = `
    import { createRequire } from "node:module";
    import { connect, QuorateError } from "quorate";
    test("import", async () => {
      expect(createRequire(import.meta.url)("quorate").QuorateError).toBe(QuorateError);
      await expect(connect({ endpoints: [] })).rejects.toBeInstanceOf(QuorateError);
    });`;
  await writeFile(join(project, "required.test.cts"), required);
  await writeFile(join(project, "imported.test.mjs"), imported);
  await compile(project, ["required.test.cts"], "--module", "commonjs", "--skipLibCheck");
  const config = { transform: {}, testRegex: "test.[cm]js$", cacheDirectory: join(root, "jest"), watchman: false };
  const jest = [
    resolve("jest/bin/jest"),
    "--runInBand",
    "--json",
    "--testTimeout=160000",
    "--config",
    JSON.stringify(config),
  ];
  assert.match(
    await run(process.execPath, ["--experimental-vm-modules", ...jest], { QUORATE_BIN }, project),
    /"numPassedTests":2,/,
  );
}

describe("an empty project runs the README", { concurrency: true }, () => {
  test("with the tarball, whose types are complete, and which loads in Jest", async () => {
    const project = await install("tarball", TARBALL, "@grpc/grpc-js@1.14.0");
    assert.ok(!existsSync(join(project, "node_modules/quorate/node_modules/@grpc")), "a second grpc-js is installed");
    assert.ok(!existsSync(join(project, "node_modules/undici")), "the core depends on undici");
    await compile(project, EXAMPLES, "--skipDefaultLibCheck");
    await runWithoutAge(project);
    await runJobs(project);
    const output = await run(process.execPath, ["--test-reporter=tap", "helper.js"], { QUORATE_BIN }, project);
    assert.match(output, /^ok 1 - a value is stored$/m);
    await runInJest(project);
  });

  test("with a git URL", async () => {
    const repository = join(root, "repository");
    await cp(SOURCE, join(repository, "sdk/typescript"), { recursive: true });
    const author = ["-c", "user.name=test", "-c", "user.email=test@quorate.invalid", "-c", "commit.gpgsign=false"];
    const commands = ["init", "add .", "commit --message sources", /^git (subtree .*?) +#/m.exec(readme)?.[1] ?? ""];
    for (const command of commands) await run("git", [...author, ...command.split(" ")], {}, repository);
    const project = await install("git", `git+${pathToFileURL(repository).href}#typescript`);
    await compile(project, EXAMPLES, "--noCheck", "--noResolve");
    await runJobs(project);
  });
});
