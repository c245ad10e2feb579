// Sealed values: what each kind of parser binds, and the faults. The conformance suite has rollouts and copies.

import assert from "node:assert/strict";
import { mkdtemp, open, rename, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { inspect } from "node:util";

import * as grpc from "@grpc/grpc-js";
import { generateHybridIdentity, generateX25519Identity } from "age-encryption";
import { type Client, type Config, type Parser, SealedText } from "quorate";
import { z } from "zod";
import { z as z3 } from "zod/v3";

import { Inbox } from "../src/inbox.js";
import { deferred } from "../src/time.js";
import { seal, textOfMessage } from "./seal.js";
import { member, q } from "./shared.js";
import { exampleBelow, failureOf, freePort, run, variablesFor, withLog } from "./support.js";

type Keys = Record<string, string>;

const folder = await mkdtemp(join(tmpdir(), "quorate-"));
after(() => rm(folder, { recursive: true }));
const [own, other] = [await generateX25519Identity(), await generateX25519Identity()];
const identityFile = await fileWith("identity", `\uFEFF# a comment\r\n\r\n${own}\r\n`);
const [mine, foreign] = [await seal("12-secret", own), await seal("12-secret", other)];
let paths = 0;

async function fileWith(name: string, content: string): Promise<string> {
  await writeFile(join(folder, name), content);
  return join(folder, name);
}

/** Stores the keys below a new path. The name "" is that path itself. */
async function load<T>(client: Client, parser: Parser<T>, keys: Keys, path = `/c${++paths}`): Promise<Config<T>> {
  const then = Object.entries(keys).map(([name, value]) => ({ op: "put" as const, key: join(path, name), value }));
  await q.txn({ then });
  return client.config(path, parser);
}

function until<T>(config: Config<T>, matches: (value: T) => boolean): Promise<void> {
  return new Promise((resolve) => config.onChange((value) => matches(value) && resolve()));
}

test("a schema of zod 3 or 4 opens what it binds, and nothing else", async () => {
  const [client] = await withLog(member, { identityFile });
  const [json, seven] = [JSON.stringify, await seal("7", own)];
  const document = await seal(json({ a: mine, unbound: foreign }), own);
  for (const zod of [z, z3 as unknown as typeof z]) {
    const [string, kept] = [zod.string(), zod.instanceof(SealedText)];
    const struct = zod.object({ a: string });
    const rows: [z.ZodType, Keys, unknown][] = [
      [string, { v: `\uFEFF${mine}\r\n`, "v/below": foreign }, "12-secret"],
      [string, { v: await seal(mine, own) }, "12-secret"],
      [string, { "": json({ v: mine }).replace("sealed", "\\u0073ealed"), unbound: "" }, "12-secret"],
      [string.nullable(), { v: await seal("", own) }, null],
      [zod.number().catch(1), { v: seven }, 7],
      [zod.union([zod.boolean(), zod.number()]), { v: seven }, 7],
      [zod.array(zod.number()), { "v/0": "1", "v/1": seven }, [1, 7]],
      [zod.record(string, string), { v: json({ a: mine }) }, { a: "12-secret" }],
      [struct, { v: document }, { a: "12-secret" }],
      [struct.transform(({ a }) => a), { v: json({ a: mine, b: foreign }) }, "12-secret"],
      [zod.object({ dbPassword: string }), { "v/db-password": mine }, { dbPassword: "12-secret" }],
      [
        zod === z ? struct.loose() : (z3.object({}).passthrough() as never),
        { "v/a": "x", "v/b/c": mine },
        { a: "x", b: { c: "12-secret" } },
      ],
      [zod.unknown(), { v: json([{ a: mine }]) }, [{ a: "12-secret" }]],
      [zod.preprocess((input) => input, string), { v: mine }, "12-secret"],
      [zod.instanceof(Uint8Array).transform((bytes) => [...bytes]), { v: await seal(Buffer.of(255), own) }, [255]],
      [kept, { v: `${foreign}\n` }, new SealedText(`${foreign}\n`)],
      [kept, { "": json({ v: 1.5 }) }, new SealedText("1.5")],
      [zod.union([kept, zod.null()]), { v: "plain" }, new SealedText("plain")],
      [zod.array(kept.optional()), { v: json([foreign]) }, [new SealedText(foreign)]],
      [zod.object({ a: string, b: kept }), { "v/a": mine, "v/b": mine }, { a: "12-secret", b: new SealedText(mine) }],
    ];
    for (const [row, [v, keys, expected]] of rows.entries()) {
      using config = await load(client, zod.object({ v }), { unbound: foreign, ...keys });
      assert.deepEqual([row, config.value], [row, { v: expected }]);
    }
  }
});

test("a function binds each sealed value, and never gets a sealed text", async () => {
  const [client] = await withLog(member, { identityFile });
  const inputs: unknown[] = [];
  const parser = (input: unknown): unknown => (inputs.push(input), input);
  using config = await load(client, parser, { a: mine, b: JSON.stringify({ c: mine }) });
  assert.deepEqual(config.value, { a: "12-secret", b: { c: "12-secret" } });
  assert.match((await failureOf(load(client, parser, { a: mine, b: foreign }))).message, /\/b is sealed for other/);
  assert.doesNotMatch(JSON.stringify(inputs), /sealed:/);
});

test("without an identity, an untyped parser lacks the sealed values that exec has opened", async () => {
  const env = { QUORATE_OPENED_PATHS: "/elsewhere\n/exec" };
  const [[client], json] = [await withLog(member, { env }), JSON.stringify];
  const all = (input: unknown): unknown => input;
  const standard: Parser<unknown> = { "~standard": { validate: (value) => ({ value }) } };
  const rows: [Keys, unknown][] = [
    [{ a: "x", b: mine, url: `postgres://app:${mine}@db`, "only/c": mine }, { a: "x" }],
    [{ d: json({ a: "x", b: mine, c: [mine, "y"] }) }, { d: { a: "x", c: ["y"] } }],
    [{ d: mine, "d/a": "x", "d/b": mine }, { d: { a: "x" } }],
    [{ "": json({ a: "x", b: mine }), a: mine, b: mine }, { a: "x" }],
  ];
  for (const parser of [all, standard, z.unknown(), z.looseObject({}), z3.record(z3.any())]) {
    for (const [keys, expected] of rows) {
      using config = await load<unknown>(client, parser, keys, `/exec/${++paths}`);
      assert.deepEqual(config.value, expected);
    }
  }
  using mixed = await load(client, z.looseObject({ a: z.instanceof(SealedText) }), { a: mine, b: mine }, "/exec/mixed");
  assert.deepEqual(mixed.value, { a: new SealedText(mine) });

  const [withIdentity] = await withLog(member, { env, identityFile });
  const [aboveTheKey] = await withLog(member, { env: { QUORATE_OPENED_PATHS: "/document/a" } });
  const strict: [Client, Parser<unknown>, Keys, string][] = [
    [client, z.object({ a: z.string().default("") }), { a: mine }, "/exec/typed"],
    [client, z.record(z.string(), z.string()), { a: mine }, "/exec/record"],
    [client, all, { a: mine }, "/executive"],
    [withIdentity, all, { a: foreign }, "/exec/foreign"],
    [aboveTheKey, all, { "": json({ a: mine }) }, "/document"],
  ];
  for (const [each, parser, keys, path] of strict) {
    assert.match((await failureOf(load(each, parser, keys, path))).message, new RegExp(`${path}/a is sealed`));
  }
  const [atRoot] = await withLog(member, { env: { QUORATE_OPENED_PATHS: "/" } });
  using config = await load(atRoot, all, { a: "x", b: mine });
  assert.deepEqual(config.value, { a: "x" });
});

test("a program with a parse function runs under exec with an identity", async () => {
  await q.put("/under-exec/db-password", mine);
  await q.put("/under-exec/size", "7");
  const code = `
    import { connect } from ${JSON.stringify(new URL("../src/index.js", import.meta.url))};
    const q = await connect();
    console.log(JSON.stringify((await q.config("/under-exec", (input) => input)).value), process.env.DB_PASSWORD);
    await q.close();`;
  const exec = ["exec", "/under-exec", "--identity", await fileWith("for-exec", own), "--once", "--"];
  const args = [...exec, process.execPath, "--input-type=module", "--eval", code];
  const output = await run(process.env["QUORATE_BIN"] ?? "quorate", args, variablesFor(member.endpoint));
  assert.equal(output, '{"size":"7"} 12-secret\n');
});

test("a value that does not open is invalid even below a fallback, and the error names only the cause", async () => {
  const header = (stanzas: string): string => textOfMessage(`age-encryption.org/v1\n${stanzas}--- mac\n`);
  const changed = Buffer.from(mine.slice(7), "base64");
  changed.writeUInt8(changed.readUInt8(changed.length - 1) ^ 1, changed.length - 1);
  const rows: [string | undefined, string, RegExp][] = [
    [undefined, mine, /QUORATE_IDENTITY_FILE.*SealedText/],
    [own, mine, /a key instead of the path/],
    [join(folder, "missing"), mine, /missing cannot be read \(ENOENT\)/],
    [await fileWith("empty", "# nothing\n"), mine, /has no key/],
    [await fileWith("cut", own.slice(0, -1)), mine, /no secret key/],
    [identityFile, foreign, /other recipients/],
    [identityFile, mine.slice(0, -3), /damaged/],
    [identityFile, textOfMessage(changed), /damaged/],
    [identityFile, header("-> scrypt salt 30\nbody\n"), /passphrase/],
    [identityFile, header("-> X25519 share\nbody\n".repeat(64)), /too many recipients/],
    [identityFile, header(`-> X25519 ${"a".repeat(64 << 10)}\n\n`), /too many recipients/],
    [identityFile, `postgres://app:${mine}@db`, /seal the whole value/],
    [identityFile, JSON.stringify({ a: mine }), /seal the whole value/],
  ];
  for (const [file, v, cause] of rows) {
    const [client] = await withLog(member, { identityFile: file });
    const error = await failureOf(load(client, z.object({ v: z.string().catch("") }), { v }));
    assert.equal(error.kind, "fix_request");
    assert.match(error.message, /: \/c\d+\/v (is|has) /);
    assert.match(error.message, cause);
    assert.doesNotMatch(inspect(error), /12-secret|AGE-SECRET/);
  }
});

test("a refusal by the parser shows no plain text", async () => {
  const [client] = await withLog(member, { identityFile });
  const names = await seal('{"12-secret": "many"}', own);
  const rows: [Parser<unknown>, string][] = [
    [z3.object({ v: z3.enum(["a"]) }), mine],
    [z.object({ v: z.record(z.string(), z.int()) }), names],
    [z.object({ v: z.unknown() }), await seal(JSON.stringify({ "12-secret": foreign }), own)],
    [(input) => assert.fail(JSON.stringify(input)), mine],
  ];
  for (const [parser, v] of rows) {
    assert.doesNotMatch(inspect(await failureOf(load(client, parser, { v })), { depth: null }), /12-secret/);
  }
});

test("an error shows a star for the names of an opened document, also after a transformation", async () => {
  const [client] = await withLog(member, { identityFile });
  const [names, counts] = [await seal('{"12-secret": "many"}', own), z.record(z.string(), z.int())];
  const lifted = z.object({ v: z.record(z.string(), z.string()) }).transform(({ v }) => v);
  const rows: [Parser<unknown>, string, RegExp][] = [
    [z.object({ v: counts }), names, /check \/c\d+\/v\/\*$/],
    [z.unknown(), await seal(JSON.stringify({ "12-secret": foreign }), own), /: \/c\d+\/v\/\* is sealed for other/],
    [lifted.pipe(counts as never), names, /check \/c\d+\/\*$/],
    [z.object({ v: z.string(), size: z.int() }), mine, /check \/c\d+\/size$/],
  ];
  for (const [parser, v, message] of rows)
    assert.match((await failureOf(load(client, parser, { v }))).message, message);
});

test("after a value has opened, the program's errors are logged and stored without their messages", async () => {
  const errors = new Inbox<Error>();
  const [client, log] = await withLog(member, { identityFile, onError: (error) => errors.push(error) });
  using config = await load(client, z.object({ v: z.string(), n: z.int() }), { v: mine, n: "1" }, "/quoted");
  const { v } = config.value;
  function quote(): never {
    throw new RangeError(`${v}\n    at ${v}`, { cause: new Error(v) });
  }
  const held = { ttlMs: 600_000 };
  config.onChange(quote);
  config.onInvalid(quote);
  await q.put("/quoted/n", "many");
  const job = client.every("quoting", 1e12, held, quote);
  const texts: string[] = [];
  while (texts.length < 3) texts.push(inspect((await errors.next()).value, { depth: null }));
  await job.close();
  await client.register({ service: "quoting", id: "a", port: 1 }, { ...held, drainMs: 0, health: quote });
  await assert.rejects(client.lead("quoting-leader", "", held, quote), { message: /12-secret/ });
  texts.push(...log.filter((line) => line.includes("quoting")));
  assert.equal(texts.length, 5);
  for (const text of texts) assert.match(text, /RangeError \(its message is left out.*\n +at .*quote/);
  const lastRun = (await q.get("quoting.last-run"))?.text ?? "";
  assert.match(lastRun, /"error":"RangeError /);
  assert.doesNotMatch([...texts, ...log, lastRun].join(), /12-secret/);
});

test("after a value has opened, a channel logs only the code of a failed connection", async (t) => {
  const [logged, port] = [deferred<string>(), await freePort()];
  const [client] = await withLog(member, {
    identityFile,
    logger: { warn: (line) => line.startsWith("stopped") && logged.resolve(line) },
  });
  await load(client, z.string(), { "": mine });
  await client.register({ service: "refusing", id: "a", address: "127.0.0.1", port }, { ttlMs: 600_000, drainMs: 0 });
  const channel = new grpc.Channel("quorate:///refusing", grpc.credentials.createInsecure(), client.channelOptions());
  t.after(() => channel.close());
  channel.getConnectivityState(true);
  assert.equal(
    await logged.promise,
    `stopped calling the instance refusing/a at 127.0.0.1:${port}: connect ECONNREFUSED`,
  );
});

test("a key that arrives after its value opens it without a change, and the fault is logged once", async () => {
  const file = await fileWith("late", own);
  const [client, log] = await withLog(member, { identityFile: file });
  using config = await load(client, z.object({ a: z.string() }), { a: "plain" }, "/late");
  const [invalid, faults] = [deferred(), new Array<Error>()];
  config.onInvalid(({ error }) => (faults.push(error), invalid.resolve()));
  const { revision } = await q.put("/late/a", foreign);
  await invalid.promise;

  // The pipe shows a try that fails in the same way. It opens when the library begins to read it.
  await run("mkfifo", [`${file}.pipe`]);
  await rename(`${file}.pipe`, file);
  const writer = await open(file, "w");
  await rename(await fileWith("late.new", `${own}\n${other}`), file);
  await writer.writeFile(own);
  await writer.close();
  await until(config, ({ a }) => a === "12-secret");
  assert.deepEqual([config.revision, config.error, faults.length, log.length], [revision, undefined, 1, 1]);
});

test("a change of another key needs no identity, and a value that has gone is not kept", async () => {
  const hybrid = await generateHybridIdentity();
  const [file, first] = [await fileWith("hybrid", hybrid), await seal("first", hybrid)];
  const [client] = await withLog(member, { identityFile: file });
  using config = await load(client, z.object({ a: z.string(), b: z.int() }), { a: first, b: "1" }, "/kept");
  await rm(file);
  await q.put("/kept/b", "2");
  await until(config, ({ a, b }) => a === "first" && b === 2);
  await q.put("/kept/a", "plain");
  await until(config, ({ a }) => a === "plain");
  const invalid = deferred<Error>();
  config.onInvalid(({ error }) => invalid.resolve(error));
  await q.put("/kept/a", first);
  assert.match((await invalid.promise).message, /cannot be read/);

  await writeFile(file, hybrid);
  await q.put("/kept/b", "3");
  await until(config, ({ a, b }) => a === "first" && b === 3);
});

test("changes during a slow opening become one", async () => {
  const pipe = join(folder, "pipe");
  await run("mkfifo", [pipe]);
  const [client] = await withLog(member, { identityFile: pipe });
  using config = await load(client, z.object({ a: z.string(), b: z.int() }), { a: "plain", b: "0" }, "/slow");
  using cache = await client.cache("/slow");
  const seen: string[] = [];
  config.onChange(({ a, b }) => seen.push(`${a} ${b}`));
  await q.put("/slow/a", mine);
  // The pipe opens when the library begins to read it.
  const writer = await open(pipe, "w");
  await q.put("/slow/b", "1");
  await cache.waitUntil((await q.put("/slow/b", "2")).revision);
  assert.equal(config.value.a, "plain");
  await writer.writeFile(own);
  await writer.close();
  await until(config, ({ b }) => b === 2);
  assert.deepEqual([seen[0], seen.at(-1), seen.includes("12-secret 0")], ["plain 0", "12-secret 2", false]);
});

test("the example of the README opens its password", async () => {
  await q.put("/config/orders/db-password", mine);
  await q.put("/config/orders/partner-key", foreign);
  const env = { ...variablesFor(member.endpoint), QUORATE_IDENTITY_FILE: identityFile };
  const output = await run(process.execPath, [await exampleBelow("Sealed values", "showSecrets(q)")], env);
  assert.equal(output, "the password has 9 characters, and the key stays sealed\n");
});
