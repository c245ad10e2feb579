// Waits for a condition. The limit only ends a test that would hang.

import { setTimeout as sleep } from "node:timers/promises";

export const PATIENCE_MS = Number(process.env.PATIENCE_MS ?? 30_000);

/**
 * Repeats `attempt` until it neither throws nor returns false, and returns its result.
 * @template T
 * @param {() => T | Promise<T>} attempt
 * @returns {Promise<T>}
 */
export async function eventually(attempt) {
  const deadline = performance.now() + PATIENCE_MS;
  for (;;) {
    try {
      const result = await attempt();
      if (result === false) throw new Error(`this stayed false: ${attempt}`);
      return result;
    } catch (error) {
      if (performance.now() > deadline) throw error;
    }
    await sleep(40);
  }
}
