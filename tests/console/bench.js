// Compares the first page of a directory with 100 000 keys and of one with 100, in one run.
//
// A sample lasts from the click on the directory until the browser has drawn its first page, in the tree and beside it.

import { closeBrowser } from "./harness/browser.js";
import { startCluster, visit } from "./harness.js";

const SIZES = [100, 100_000];
const WARM_UP_ROUNDS = 3;
const ROUNDS = 21;
const RATIO_MAX = 2;

const cluster = await startCluster();
try {
  for (const size of SIZES) {
    await cluster.putAll(
      Array.from({ length: size }, (_, at) => [`/d${size}/key-${String(at).padStart(6, "0")}`, "value"]),
    );
  }
  const samples = await visit(cluster, "/ui/keys", measure);
  const medians = samples.map((times, at) => {
    times.sort((a, b) => a - b);
    const [least, median, most] = [0, ROUNDS >> 1, ROUNDS - 1].map((rank) => times[rank].toFixed(1));
    console.log(`${SIZES[at]} keys: median ${median} ms, from ${least} to ${most} ms in ${ROUNDS} samples`);
    return Number(median);
  });
  const ratio = medians[1] / medians[0];
  console.log(`ratio: ${ratio.toFixed(2)}; the target is at most ${RATIO_MAX}`);
  if (ratio > RATIO_MAX) process.exitCode = 1;
} finally {
  await closeBrowser();
  await cluster.stop();
}

/**
 * The sizes take turns, so that other load on the machine hits both.
 * @param {import("playwright-core").Page} page
 */
async function measure(page) {
  /** @type {number[][]} */
  const samples = SIZES.map(() => []);
  for (let round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
    for (const [at, size] of SIZES.entries()) {
      // A new page has nothing of the last sample.
      await page.goto(`${cluster.url}/ui/keys`);
      const ms = await page.getByRole("treeitem", { name: `d${size}`, exact: true }).evaluate(timeClick);
      if (round >= 0) samples[at].push(ms);
    }
  }
  return samples;
}

/**
 * Runs in the browser.
 * @param {HTMLElement} row
 */
async function timeClick(row) {
  const start = performance.now();
  const isFilled = () => document.querySelector(".tree-row.turn") && document.querySelector("a.child");
  await new Promise((resolve) => {
    new MutationObserver(() => isFilled() && resolve(null)).observe(document.body, { childList: true, subtree: true });
    row.click();
  });
  await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
  return performance.now() - start;
}
