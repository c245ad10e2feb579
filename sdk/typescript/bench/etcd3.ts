// The package etcd3 in the benchmark. It has no cache and no discovery, so a range and a watch keep a map.

import { Etcd3 } from "etcd3";

import type { Library } from "./driver.js";

/** The default TTL of a registration in Quorate. etcd3 has no default for a lease. */
const INSTANCE_TTL_SECONDS = 15;

type Keys = Map<string, Buffer>;

function crash(error: Error): never {
  throw error;
}

export function open(hosts: string[]): Library {
  const client = new Etcd3({ hosts });

  async function mirror(path: string, changed: (keys: Keys) => void): ReturnType<Library["follow"]> {
    const { kvs, header } = await client.getAll().prefix(`${path}/`).exec();
    const keys: Keys = new Map(kvs.map(({ key, value }) => [key.toString(), value]));
    const next = String(BigInt(header.revision) + 1n);
    const watcher = await client.watch().prefix(`${path}/`).startRevision(next).create();
    watcher.on("error", crash).on("data", ({ events }) => {
      for (const { type, kv } of events) {
        if (type === "Delete") keys.delete(kv.key.toString());
        else keys.set(kv.key.toString(), kv.value);
      }
      if (events.length > 0) changed(keys);
    });
    return [keys.size, () => watcher.cancel()];
  }

  return {
    put: (key, value) => client.put(key).value(value).exec(),
    get: async (key) => (await client.get(key).buffer()) ?? undefined,
    async lock(name) {
      await (await client.lock(name).acquire()).release();
    },
    // The lock of etcd3 fails if it is taken. Only its election waits.
    async handover(name) {
      await (await client.election(name).campaign("").wait()).resign();
    },
    follow: (path, saw) => mirror(path, (keys) => saw(keys.get(`${path}/0`)?.toString() ?? "")),
    resolve: (service, saw) => mirror(`/bench/services/${service}`, (keys) => saw(keys.size)),
    async register(service, id, address, port) {
      const lease = client.lease(INSTANCE_TTL_SECONDS).on("lost", crash);
      await lease.put(`/bench/services/${service}/${id}`).value(JSON.stringify({ address, port })).exec();
      return () => lease.revoke();
    },
    close: () => client.close(),
  };
}
