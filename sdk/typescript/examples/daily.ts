// A daily job with croner. The README shows this code.

import { setTimeout as sleep } from "node:timers/promises";

import { Cron } from "croner";
import type { Client, SlotWork } from "quorate";

export function daily(q: Client, name: string, pattern: string, timezone: string, work: SlotWork): Cron {
  const localDate = new Intl.DateTimeFormat("sv-SE", { timeZone: timezone }); // as 2027-03-28
  return new Cron(pattern, { timezone, catch: (error) => console.error(error) }, async (job) => {
    const slot = Date.parse(localDate.format(job.currentRun() ?? undefined));
    for (let failures = 0; ; failures++) {
      try {
        await q.once(name, slot, { record: "after" }, work);
        return;
      } catch (error) {
        if (failures === 5 || job.isStopped()) throw error;
        await sleep(failures * 60_000, undefined, { ref: false });
      }
    }
  });
}
