// Turns the histograms of the members into rates and latencies of the whole cluster.
//
// Invariants:
// - A member counts only between two of its own reports, so a restart or a lost report causes no spike.

/** @typedef {{ bounds_us: number[], counts: number[] }} Latencies */
/** @typedef {{ reads?: Latencies, writes?: Latencies }} Report */
/** @typedef {{ perSecond: number, buckets: Map<number, number> }} Flow `buckets` counts requests by upper bound in ms. */
/** @typedef {{ atMs: number, reads: Flow, writes: Flow }} Sample */

/** The graphs show at most five minutes. */
export const HISTORY_MS = 300_000;
/** Samples further apart than this have a gap between them, for example while the tab was hidden. */
export const GAP_MS = 6000;
/** A shorter interval has too few requests for a steady rate. */
const INTERVAL_MIN_MS = 700;
/** A percentile needs more requests than one sample has. */
const PERCENTILE_WINDOW_MS = 5000;

export class Traffic {
  /** @type {Sample[]} */
  samples = [];
  /** @type {Map<string, Report>} */
  #reports = new Map();
  #reportedAtMs = -Infinity;

  /**
   * @param {number} atMs
   * @param {Map<string, Report>} reports By the id of the member.
   */
  add(atMs, reports) {
    const elapsedMs = atMs - this.#reportedAtMs;
    if (elapsedMs < INTERVAL_MIN_MS) return;
    const flow = () => ({ perSecond: 0, buckets: new Map() });
    const sample = { atMs, reads: flow(), writes: flow() };
    for (const [id, report] of reports) {
      const before = this.#reports.get(id);
      addDifference(sample.reads, before?.reads, report.reads, elapsedMs);
      addDifference(sample.writes, before?.writes, report.writes, elapsedMs);
    }
    this.samples = this.samples.filter((it) => atMs - it.atMs <= HISTORY_MS);
    if (elapsedMs <= GAP_MS) this.samples.push(sample);
    this.#reports = reports;
    this.#reportedAtMs = atMs;
  }

  /** @param {'reads' | 'writes'} kind */
  rates(kind) {
    return this.samples.map((sample) => sample[kind].perSecond);
  }

  /**
   * The latency in ms that this share of the requests stays below. `null` for a time without requests.
   * @param {'reads' | 'writes'} kind
   * @param {number} share
   */
  percentiles(kind, share) {
    return this.samples.map(({ atMs }, index) => {
      /** @type {Map<number, number>} */
      const buckets = new Map();
      for (let at = index; at >= 0 && atMs - this.samples[at].atMs < PERCENTILE_WINDOW_MS; at -= 1) {
        for (const [bound, count] of this.samples[at][kind].buckets)
          buckets.set(bound, (buckets.get(bound) ?? 0) + count);
      }
      return percentile(buckets, share);
    });
  }
}

/**
 * @param {Flow} flow
 * @param {Latencies | undefined} before
 * @param {Latencies | undefined} after
 * @param {number} elapsedMs
 */
function addDifference(flow, before, after, elapsedMs) {
  if (!before || !after || before.counts.length !== after.counts.length) return;
  const added = after.counts.map((count, at) => count - before.counts[at]);
  if (added.some((count) => count < 0)) return;
  added.forEach((count, at) => {
    const bound = (after.bounds_us[at] ?? Infinity) / 1000;
    flow.buckets.set(bound, (flow.buckets.get(bound) ?? 0) + count);
    flow.perSecond += (count * 1000) / elapsedMs;
  });
}

/**
 * Interpolates within a bucket, as Prometheus does.
 * @param {Map<number, number>} buckets
 * @param {number} share
 */
function percentile(buckets, share) {
  let rank = share * [...buckets.values()].reduce((sum, count) => sum + count, 0);
  let lower = 0;
  for (const [upper, count] of [...buckets].sort(([a], [b]) => a - b)) {
    if (count > 0 && rank <= count) return upper === Infinity ? lower : lower + ((upper - lower) * rank) / count;
    rank -= count;
    lower = upper;
  }
  return null;
}
