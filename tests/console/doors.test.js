// The console shows and respects what clients of ZooKeeper and Consul have stored.

import assert from "node:assert/strict";
import { on, once } from "node:events";
import { connect } from "node:net";
import { after, before, describe, it } from "node:test";

import { assertAccessible, eventually, freePorts, HOST, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

const [CREATE, DELETE, GET_DATA, SET_ACL, PING] = [1, 2, 4, 7, 11];
const [PERSISTENT, EPHEMERAL_SEQUENTIAL] = [0, 3];
const NO_AUTH = -102;
/** Lists of one entry with all permissions. */
const [OPEN, ONLY_BOB] = [
  [1, 31, "world", "anyone"],
  [1, 31, "digest", "bob:hash"],
];

/** @type {(page: Page, name: string | RegExp) => Promise<void>} */
const click = (page, name) => page.getByRole("button", { name, exact: true }).last().click();
/** @type {(page: Page, text: RegExp) => Promise<void>} */
const seeRow = (page, text) => page.getByRole("row", { name: text }).waitFor();

describe("doors", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  /** @type {Awaited<ReturnType<typeof zooKeeperSession>>} */
  let zooKeeper;
  /** @type {(method: string, path: string, body?: string) => Promise<any>} */
  let consul;
  before(async () => {
    const ports = await freePorts(2);
    const [nodes, agent] = ports.map((port) => `${HOST}:${port}`);
    cluster = await startCluster({ args: ["--zookeeper-listen", nodes, "--consul-listen", agent] });
    // This call needs the newest state version.
    await eventually(() => cluster.call("kv/apply", { edits: [{ key: "/ready" }] }));
    consul = async (method, path, body) => (await fetch(`http://${agent}/v1/${path}`, { method, body })).json();
    zooKeeper = await zooKeeperSession(ports[0]);
  });
  after(() => cluster.stop());

  it("shows locks, sessions and holders, and takes no held key in silence", async () => {
    const { ID } = await consul("PUT", "session/create", '{"Name": "nightly"}');
    await consul("PUT", "kv/jobs/backup", "free");
    await consul("PUT", `kv/jobs/backup?flags=18446744073709551615&acquire=${ID}`, "held");
    await zooKeeper(CREATE, "/jobs/mail", "", ...OPEN, PERSISTENT);
    for (const name of ["zoe", "ann"])
      await zooKeeper(CREATE, `/jobs/mail/${name}-`, name, ...OPEN, EPHEMERAL_SEQUENTIAL);
    await visit(cluster, "/ui/leases", async (page) => {
      await seeRow(page, /Consul session nightly/);
      await seeRow(page, /ZooKeeper session/);
      await page.getByRole("link", { name: "Locks" }).click();
      await seeRow(page, /backup Consul lock nightly/);
      await seeRow(page, /mail ZooKeeper queue zoe .* next: ann/);
      assert.equal(await page.getByRole("button", { name: "Release" }).count(), 0);
      await page.getByRole("link", { name: "/jobs/backup" }).click();
      await page.getByRole("table", { name: "Holder" }).getByRole("link", { name: "/jobs/backup" }).click();
      for (const text of [ID, "18446744073709551615"]) await page.locator("dd", { hasText: text }).waitFor();

      await click(page, /Compare revision/);
      await click(page, "Restore");
      await page.getByText("Nothing was restored").waitFor();
      await click(page, "Close");
      await page.getByRole("link", { name: "jobs", exact: true }).click();
      await click(page, "Delete directory");
      await page.getByText("3 keys are in use.").waitFor();
      await assertAccessible(page);
    });
    const [{ Session, Value }] = await consul("GET", "kv/jobs/backup");
    assert.deepEqual([Session, atob(Value)], [ID, "held"]);
  });

  it("brings a key back with its last ACL and its flags", async () => {
    await consul("PUT", "kv/secret?flags=42", "first");
    await consul("PUT", "kv/secret?flags=42", "second");
    await cluster.putAll([["/later", ""]]);
    assert.equal(await zooKeeper(SET_ACL, "/secret", ...ONLY_BOB, -1), 0);
    await visit(cluster, "/ui/keys?key=/secret", async (page) => {
      const assertProtected = async (/** @type {string} */ value) => {
        await page.getByRole("dialog").waitFor({ state: "detached" });
        await eventually(async () => (await cluster.call("kv/get", { key: "/secret" })).kv.value === value);
        assert.equal(await zooKeeper(GET_DATA, "/secret", false), NO_AUTH);
        assert.equal((await consul("GET", "kv/secret"))[0].Flags, 42);
        await page.locator("dd", { hasText: "digest:bob" }).waitFor();
      };
      await zooKeeper(DELETE, "/secret", -1);
      await seeRow(page, /Deleted/);
      await page.getByText("This key was deleted").waitFor();
      await page.getByRole("button", { name: "Compare revision" }).first().click();
      await click(page, "Restore");
      await assertProtected("second");

      // The oldest version was open.
      await click(page, /Compare revision/);
      await click(page, "Restore");
      await assertProtected("first");

      await click(page, "Edit");
      await page.getByRole("textbox", { name: "Value" }).fill("edited");
      await zooKeeper(DELETE, "/secret", -1);
      await click(page, "Create it again");
      await click(page, "Create");
      await assertProtected("edited");
    });
  });

  it("takes the record of a job for a key in use", async () => {
    await cluster.putAll([["/team/daily.last-run", '{"slot":"1","result":"ok"}']]);
    for (const slot of ["1", "2"]) await cluster.putAll([["/team/daily.slot", slot]]);
    await visit(cluster, "/ui/keys?key=/team/daily.slot", async (page) => {
      await page.locator("dd", { hasText: "the job /team/daily" }).waitFor();
      await click(page, /Compare revision/);
      await click(page, "Restore");
      await page.getByText("Nothing was restored").waitFor();
      await click(page, "Close");
      await page.getByRole("link", { name: "team", exact: true }).click();
      await click(page, "Delete directory");
      await page.getByText("2 keys are in use.").waitFor();
    });
  });

  it("does not bring back a node of a lock", async () => {
    await zooKeeper(CREATE, "/gate", "", ...OPEN, PERSISTENT);
    await zooKeeper(CREATE, "/gate/n", "", ...OPEN, EPHEMERAL_SEQUENTIAL);
    await zooKeeper(DELETE, "/gate/n0000000000", -1);
    await visit(cluster, "/ui/keys?key=/gate/n0000000000", async (page) => {
      await click(page, /Compare revision/);
      await page.getByText("cannot return without it").waitFor();
    });
  });
});

/** @typedef {number | string | boolean} Field */

/**
 * Returns a function that sends an operation with its fields, and gives the error code. The session ends with the member.
 * @param {number} port
 */
async function zooKeeperSession(port) {
  const socket = connect(port, HOST).on("error", () => {});
  await once(socket, "connect");
  const chunks = on(socket, "data");
  /** @type {Promise<unknown>} */
  let last = Promise.resolve();
  let xid = 0;
  const exchange = async (/** @type {Field[]} */ fields) => {
    const frame = Buffer.concat(fields.map(encode));
    socket.write(Buffer.concat([encode(frame.length), frame]));
    let reply = Buffer.alloc(0);
    while (reply.length < 4 || reply.length < 4 + reply.readInt32BE())
      reply = Buffer.concat([reply, (await chunks.next()).value[0]]);
    return reply.readInt32BE(16);
  };
  const send = (/** @type {Field[]} */ fields) => (last = last.then(() => exchange(fields)));
  // Version, last zxid, timeout, session and password. A number of 64 bits takes two fields.
  await send([0, 0, 0, 40_000, 0, 0, "\0".repeat(16)]);
  const pings = setInterval(() => send([-2, PING]).catch(() => {}), 3000);
  socket.on("close", () => clearInterval(pings));
  return (/** @type {Field[]} */ ...fields) => send([++xid, ...fields]);
}

/** @type {(field: Field) => Buffer} */
function encode(field) {
  if (typeof field === "boolean") return Buffer.of(Number(field));
  if (typeof field === "string") return Buffer.concat([encode(Buffer.byteLength(field)), Buffer.from(field)]);
  const bytes = Buffer.alloc(4);
  bytes.writeInt32BE(field);
  return bytes;
}
