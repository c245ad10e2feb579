// Options and variables. These tests only read settings, and open no connection.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { hostname, tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { LoginResponseSchema } from "../src/gen/quorate/v1/auth_pb.js";
import { Login } from "../src/login.js";
import { type ConnectOptions, settingsOf } from "../src/settings.js";
import { Tls } from "../src/tls.js";

test("empty variables give the defaults of the command line", () => {
  assert.deepEqual(
    settingsOf({ env: { QUORATE_ENDPOINTS: "", QUORATE_CA: "", QUORATE_USER: "", QUORATE_IDENTITY_FILE: "" } }),
    {
      endpoints: [{ host: "127.0.0.1", port: 2379 }],
      timeoutMs: 5000,
      tls: undefined,
      login: { secret: undefined, secretFile: undefined },
      cacheDir: undefined,
      identityFile: undefined,
      openedPaths: [],
      reader: `${hostname()}-${process.pid}`,
      program: "",
      shutdownWaitMs: 5000,
    },
  );
});

test("endpoints and times are read as people write them", () => {
  const env = { QUORATE_ENDPOINTS: "https://a.invalid:1/, [::1]:2 b_1.invalid", QUORATE_TIMEOUT: "1m1.5s" };
  const { endpoints, timeoutMs, tls } = settingsOf({ env });
  assert.deepEqual(endpoints, [
    { host: "a.invalid", port: 1 },
    { host: "::1", port: 2 },
    { host: "b_1.invalid", port: 2379 },
  ]);
  assert.equal(timeoutMs, 61_500);
  assert.ok(tls);
});

test("the timeout is read as by the command line", () => {
  const read = (text: string): number => settingsOf({ env: { QUORATE_TIMEOUT: text } }).timeoutMs;
  assert.deepEqual(["250ms", "1.s", ".5s", "1d1h", "0s", "1000000d"].map(read), [250, 1000, 500, 9e7, 1, 864e9]);
  for (const text of ["5", "1h30", "s", "5 s", " 5s", "1h 5m", "5us", "5S", "+5s", "-5s", "1.2.3s"]) {
    assert.throws(() => read(text), { kind: "fix_request", message: /QUORATE_TIMEOUT .* a unit/ }, text);
  }
});

test("an option replaces its variable and those that belong to it", () => {
  const env = { QUORATE_USER: "alice:a:b", QUORATE_TIMEOUT: "1s" };
  assert.deepEqual(settingsOf({ env }).login, { user: "alice", secret: "a:b" });
  assert.deepEqual(settingsOf({ env, token: "t" }).login, { secret: "t", secretFile: undefined });
  assert.equal(settingsOf({ env, timeoutMs: 7 }).timeoutMs, 7);
  assert.equal(settingsOf({ env: { QUORATE_READER: "a" }, reader: "b" }).reader, "b");
  assert.equal(settingsOf({ env: { QUORATE_READER: "€".repeat(50) } }).reader, "€".repeat(42));
  assert.equal(settingsOf({ env: { QUORATE_PROGRAM: "a" }, program: "b" }).program, "b");
  assert.equal(settingsOf({ env: { QUORATE_PROGRAM: "€".repeat(50) } }).program, "€".repeat(42));
});

test("a wrong setting is refused with its cause, and without its secret", () => {
  const wrong: [ConnectOptions, RegExp][] = [
    [{ endpoints: "2379" }, /"2379" is malformed/],
    [{ endpoint: "a.invalid" } as never, /no option endpoint;/],
    [{ endpoints: [] }, /empty/],
    [{ reader: "é".repeat(65) }, /more than 128 bytes/],
    [{ endpoints: "https://a.invalid", tls: false }, /asks for TLS/],
    [{ key: "client.key" }, /QUORATE_CERT/],
    [{ user: "alice" }, /password of alice is missing/],
    [{ user: "alice:hunter2", token: "hunter2" }, /a user and a token/],
    [{ token: ["hunter2"] as never }, /token must be a string/],
    [{ endpoints: "http://alice:hunter2,/@a.invalid" }, /QUORATE_PASSWORD/],
    [{ timeoutMs: 5000n as never }, /number of milliseconds/],
    [{ env: { QUORATE_TIMEOUT: "99999999999999999999999d" } }, /too long/],
    [{ env: { QUORATE_AT: "production" } }, /QUORATE_ENDPOINTS/],
  ];
  for (const [options, message] of wrong) {
    const read = (): unknown => settingsOf({ env: {}, ...options });
    assert.throws(read, { kind: "fix_request", message });
    assert.throws(read, (error: Error) => !error.message.includes("hunter2"));
  }
});

test("a directory gives the certificate files, and a file without a certificate is named", (t) => {
  const directory = mkdtempSync(join(tmpdir(), "quorate-"));
  t.after(() => rmSync(directory, { recursive: true }));
  for (const name of ["ca.crt", "tls.crt", "tls.key"]) writeFileSync(join(directory, name), "no PEM");
  const { tls = {} } = settingsOf({ env: { QUORATE_TLS_DIR: directory } });
  assert.deepEqual(
    [tls.ca, tls.cert, tls.key],
    ["ca.crt", "tls.crt", "tls.key"].map((name) => join(directory, name)),
  );
  assert.throws(() => new Tls(tls), { kind: "fix_request", message: /ca\.crt has no CA certificate/ });
});

test("LF, CRLF and a lone CR each end the first line of a token or password file", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "quorate-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const secretFile = join(directory, "secret");
  for (const end of ["\n", "\r\n", "\r"]) {
    writeFileSync(secretFile, `first${end}second${end}`);
    assert.equal(new Login({ secretFile }).token(), "first");
    const login = new Login({ user: "alice", secretFile });
    const echoed = login.logIn(({ password }) => Promise.resolve(create(LoginResponseSchema, { token: password })));
    assert.equal(await echoed, "first");
  }
});
