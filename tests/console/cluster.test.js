// The view Cluster, on three members.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { Traffic } from "../../server/console/views/cluster/traffic.js";
import { assertAccessible, assertFits, eventually, startCluster, visit } from "./harness.js";

describe("the view Cluster", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  before(async () => void (cluster = await startCluster({ size: 3 })));
  after(() => cluster.stop());

  test("draws the traffic of all members, follows a killed leader, and recovers", async () => {
    const leader = await cluster.leader();
    const [own, other] = cluster.members.filter((member) => member !== leader);
    await visit(own, "/ui/", async (page) => {
      const verdict = (/** @type {string} */ text) => page.getByRole("status").getByText(text).waitFor();
      const row = (/** @type {string} */ text) => page.getByRole("row").filter({ hasText: text });
      await verdict("Healthy");
      await row(leader.endpoint).getByText("Leader").waitFor();
      await row(own.endpoint).getByText("serves this page").waitFor();

      const latency = page.locator("section", { hasText: "Write latency" });
      await eventually(async () => {
        await other.request("POST", "/v1/kv/put", { key: "/traffic", value: "x" });
        return (
          (await latency
            .getByRole("definition")
            .filter({ hasText: /\d m?s$/ })
            .count()) === 2
        );
      });
      assert.ok((await latency.locator("path.line").count()) >= 2);
      await assertAccessible(page);

      await leader.kill();
      await row(leader.endpoint).getByText("Unreachable").waitFor();
      await verdict("Degraded");
      await row((await cluster.leader()).endpoint)
        .getByText("Leader")
        .waitFor();

      await other.kill();
      await verdict("No quorum");
      await page.getByText("1 of 3 voters reachable").waitFor();
      await page.setViewportSize({ width: 360, height: 700 });
      await assertFits(page);

      await Promise.all([leader.start(), other.start()]);
      await verdict("Healthy");
      await own.kill();
      await verdict("Unknown");
    });
  });

  test("shows an alarm with its member", async (t) => {
    const full = await startCluster({ args: ["--quota-bytes", "1"] });
    t.after(() => full.stop());
    const alarm = await eventually(async () => (await full.call("admin/status")).alarms[0] ?? false);
    const story = async (/** @type {import("playwright-core").Page} */ page) => {
      await page.getByText("Needs attention").waitFor();
      await page
        .getByRole("alert")
        .getByText(`n1: ${alarm.replace(/\d.*/s, "")}`)
        .waitFor();
      await assertAccessible(page);
    };
    await visit(full, "/ui/cluster", story, { colorScheme: "dark" });
  });

  test("computes rates and percentiles, without a spike at a restart", () => {
    const report = (/** @type {number[]} */ counts) => ({ writes: { bounds_us: [1000, 3000], counts } });
    const traffic = new Traffic();
    /** @type {(atMs: number, a: number[], b: number[]) => void} */
    const add = (atMs, a, b) => traffic.add(atMs, new Map(Object.entries({ a: report(a), b: report(b) })));
    add(0, [500, 0, 0], [900, 0, 0]);
    add(2000, [500, 10, 0], [900, 10, 0]);
    add(7000, [500, 10, 5], [3, 0, 0]);
    add(12_000, [500, 10, 5], [3, 0, 0]);
    assert.deepEqual(traffic.rates("writes"), [10, 1, 0]);
    assert.deepEqual(traffic.percentiles("writes", 0.5), [2, 3, null]);
  });
});
