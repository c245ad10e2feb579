// A contender with node-consul's sessions, keys, transactions, agent and watches. README.md has its commands.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import Consul from "consul";

const LOCK = "shared/.lock";
/** Go's lock refuses a key with other flags. A number cannot hold them, and the library passes text on. */
const LOCK_FLAGS = /** @type {any} */ (0x2ddccbc058a50c18n.toString());
const TTL_MS = 15_000;
const RETRY_MS = 100;

const [name, address] = process.argv.slice(2);
const [host, port] = address.split(":");
const { CONSUL_HTTP_SSL: ssl, CONSUL_HTTP_TOKEN: token } = process.env;
const consul = new Consul({ host, port: Number(port), secure: ssl === "true", defaults: token ? { token } : {} });

/** The latest answers of the watches. */
const seen = /** @type {Record<string, any>} */ ({});
const changes = new EventEmitter();

/** @param {any} error */
function tolerate(error) {
  const isBroken = ["ECONNRESET", "ECONNREFUSED", "EPIPE"].includes(error.code);
  if (!isBroken && ![424, 500].includes(error.statusCode)) throw error;
  console.error(`repeating after: ${error}`);
}

/**
 * @template T
 * @param {() => Promise<T>} call
 */
async function retry(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      tolerate(error);
      await sleep(RETRY_MS);
    }
  }
}

/** @type {(topic: string, method: Function, options: Record<string, string>) => void} */
function watch(topic, method, options) {
  const watching = consul.watch({ method, options, backoffMax: RETRY_MS });
  watching.on("error", (error) => void (error.isTimeout || tolerate(error)));
  watching.on("change", (answer) => {
    seen[topic] = answer;
    changes.emit("change");
  });
}

/** @param {() => boolean} holds */
async function until(holds) {
  while (!holds()) await once(changes, "change");
}

/** @type {(key: string) => Promise<any>} */
const read = (key) => retry(() => consul.kv.get(key));

const { ID: session } = await consul.session.create({ name, ttl: `${TTL_MS}ms` });
const renew = () => retry(() => consul.session.renew(session));

/** @type {Record<string, (...words: string[]) => Promise<unknown>>} */
const commands = {
  async lock() {
    const acquire = { key: LOCK, value: name, flags: LOCK_FLAGS, acquire: session };
    while (!(await retry(() => consul.kv.set(acquire)))) await until(() => !seen.lock?.Session);
    return "locked";
  },
  async count() {
    const { Value: number, ModifyIndex: index } = await read("counter");
    const fence = { verb: "check-session", key: LOCK, session };
    const write = { verb: "cas", key: "counter", value: btoa(String(Number(number) + 1)), index };
    try {
      // The library's types ask for an object, but its code takes only a list.
      await retry(() => consul.transaction.create(/** @type {any} */ ([{ KV: fence }, { KV: write }])));
    } catch (/** @type {any} */ error) {
      // A repeated write finds the index that its first attempt made.
      assert.equal(error.statusCode, 409);
      assert.equal((await read(LOCK)).Session, session, "the lock is lost");
    }
    return number;
  },
  async unlock() {
    assert.equal((await read(LOCK)).Session, session, "the lock is lost");
    await retry(() => consul.kv.set({ key: LOCK, value: "", flags: LOCK_FLAGS, release: session }));
    return "unlocked";
  },
  async report(note) {
    await retry(() => consul.agent.check.pass({ id: `service:${name}`, note }));
    return "reported";
  },
  async follow(note, count) {
    /** @type {() => { Output: string }[]} */
    const checks = () => (seen.workers ?? []).flatMap((/** @type {any} */ worker) => worker.Checks);
    await until(() => seen.app?.Value === note && checks().filter((each) => each.Output === note).length === +count);
    return "followed";
  },
  async session() {
    assert.equal((await read(`kept/${name}`)).Session, session, "the kept lock is lost");
    return (await renew())[0].ID;
  },
};

/** @type {Promise<unknown>} */
let renewals = Promise.resolve();
const timer = setInterval(() => (renewals = renewals.then(renew)), TTL_MS / 3);
assert.ok(await consul.kv.set({ key: `kept/${name}`, value: name, acquire: session }));
const check = { name: "alive", ttl: "10m", timeout: "1s" };
await consul.agent.service.register({ name: "workers", id: name, address: host, port: 80, check });
watch("lock", consul.kv.get, { key: LOCK });
watch("app", consul.kv.get, { key: "app" });
watch("workers", consul.health.service, { service: "workers", passing: "true" });
console.log("ready");

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.split(" ");
  console.log(await commands[command](...words));
}
await retry(() => consul.agent.service.deregister(name));
// A renewal of the destroyed session would fail.
clearInterval(timer);
await renewals;
await retry(() => consul.session.destroy(session));
process.exit(0);
