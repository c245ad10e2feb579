// Follows a setting in a cache, and changes it without overwriting the change of another program.

import { type Client, connect, QuorateError } from "quorate";

const POOL = "/config/pool";

/** Adds to the size of the pool, and returns the revision of the write. */
async function growPool(q: Client, by: number): Promise<bigint> {
  for (;;) {
    const old = await q.get(POOL);
    try {
      const size = Number(old?.text ?? 0) + by;
      return (await q.put(POOL, String(size), { expect: old?.modRevision ?? "absent" })).revision;
    } catch (error) {
      // Only this reason proves that another program was first. After an unknown outcome, a new write could add twice.
      if (!(error instanceof QuorateError && error.reason === "PRECONDITION")) throw error;
    }
  }
}

await using q = await connect();
using config = await q.cache("/config");
config.onChange((tree) => console.log(`the pool has ${tree.text(POOL) ?? "no"} connections`));

const tree = await config.waitUntil(await growPool(q, 10));
console.log(`the cache shows this program's write at revision ${tree.revision}`);
