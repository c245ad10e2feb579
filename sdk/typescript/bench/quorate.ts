// Quorate's library in the benchmark.

import { connect } from "quorate";

import type { Library } from "./driver.js";

export async function open(endpoints: string[]): Promise<Library> {
  const q = await connect({ endpoints });
  const lock = async (name: string): Promise<void> => (await q.lock(name)).release();
  return {
    put: (key, value) => q.put(key, value),
    get: async (key) => (await q.get(key))?.value,
    lock,
    handover: lock,
    async follow(path, saw) {
      const cache = await q.cache(path);
      const loaded = cache.tree;
      // The first call has the current tree, which is no change.
      cache.onChange((tree) => tree.revision > loaded.revision && saw(tree.text(`${path}/0`) ?? ""));
      return [loaded.size - (loaded.get(path) ? 1 : 0), () => cache.close()];
    },
    async resolve(name, saw) {
      const service = await q.service(name);
      const loaded = service.instances;
      service.onChange((instances) => instances !== loaded && saw(instances.length));
      return [loaded.length, () => service.close()];
    },
    async register(service, id, address, port) {
      // The drain is a pause after the deregistration. The peer has none.
      const registration = await q.register({ service, id, address, port }, { drainMs: 0 });
      return () => registration.close();
    },
    close: () => q.close(),
  };
}
