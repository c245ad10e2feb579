// A running rollout, and who may abort it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";

import { assertAccessible, assertFits, eventually, PASSWORD, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = "<img src=x>";

/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const button = (page, name) => page.getByRole("button", { name, exact: true });

/** @type {(page: Page, name: string) => Promise<void>} */
async function logIn(page, name) {
  await page.getByRole("dialog").getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(PASSWORD);
  await page.keyboard.press("Enter");
}

/** @type {(page: Page) => Promise<void>} */
async function abort(page) {
  await button(page, "Abort").click();
  await page.getByRole("dialog").getByLabel("Note").fill(`slow ${MARKUP}`);
  await button(page, "Abort the rollout").click();
}

describe("rollouts", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  const users = { alice: ["read-write /shop/"], bob: ["read /shop/"] };
  before(async () => (cluster = await startCluster({ tls: true, users })));
  after(() => cluster.stop());

  it("shows programs and changes, and lets only a writer abort", async () => {
    await cluster.putAll([["/shop/pool", "10"]]);
    writeFileSync(join(cluster.directory, "shop.json"), JSON.stringify({ pool: 20, banner: MARKUP }));
    for (const name of ["orders-1", "orders-2", `${MARKUP}-1`, `${MARKUP}-2`])
      cluster.paste(`export QUORATE_READER='${name}'; quorate exec /shop -- sleep 600`);
    const audience = () => cluster.call("config/readers", { path: "/shop" });
    await eventually(async () => assert.equal((await audience()).readers.length, 4));
    const line = "quorate rollout shop.json --to /shop --steps 50%,100% --wait 10m --yes --note 'ticket 812'";
    const ended = once(cluster.paste(line), "exit");

    await visit(cluster, "/ui/keys?key=/shop", async (page) => {
      await logIn(page, "bob");
      const rollout = page.locator(".card").filter({ hasText: "Rollout to /shop" });
      for (const name of ["orders-1", `${MARKUP}-1`])
        await rollout.getByRole("row", { name }).getByText("1 of 2 readers").waitFor();
      for (const text of ["1 of 2", "ticket 812", "New"]) await rollout.getByText(text, { exact: true }).waitFor();
      assert.deepEqual(await rollout.locator("del").allInnerTexts(), ["10"]);
      assert.deepEqual(await rollout.locator("ins").allInnerTexts(), [MARKUP, "20"]);
      await assertAccessible(page);
      await page.setViewportSize({ width: 360, height: 700 });
      await assertFits(page);
      await abort(page);
      await page.getByRole("dialog").getByRole("alert").filter({ hasText: /write/ }).waitFor();
      assert.equal((await audience()).rollouts.length, 1);
    });

    await visit(cluster, "/ui/keys?key=/shop", async (page) => {
      await logIn(page, "alice");
      await abort(page);
      await page.getByText("Rollout to").waitFor({ state: "detached" });
      await button(page, "Show the log").click();
      const event = page.getByRole("row", { name: "Rollout aborted" });
      for (const text of ["alice", `slow ${MARKUP}`]) await event.getByText(text).waitFor();
    });
    assert.equal((await ended)[0], 11);
  });
});
