// Adds 1 to a counter under a lock. Any number of copies can run at once, and no addition is lost.

import { setTimeout as sleep } from "node:timers/promises";

import { connect } from "quorate";

await using q = await connect();

await q.withLock("counter", { waitMs: 60_000 }, async (guard) => {
  const count = Number((await q.get("/counter"))?.text ?? 0) + 1;
  // This stands for slow work. The loss of the lock aborts it.
  await sleep(50, undefined, { signal: guard.signal });
  // The cluster refuses this write if another program has held the lock since the read.
  await guard.put("/counter", String(count));
  console.log(`counted ${count} with token ${guard.token}`);
});
