// Rules, readers and rollouts in the Keys view, and the Rules view.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";

import { assertAccessible, assertFits, eventually, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = "<img src=x>";
const NARROW = { viewport: { width: 360, height: 700 } };

/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const button = (page, name) => page.getByRole("button", { name, exact: true });
/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const table = (page, name) => page.getByRole("table", { name, exact: true });

describe("rules and readers", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  before(async () => (cluster = await startCluster()));
  after(() => cluster.stop());
  // A new cluster accepts rules only after it has raised its state version.
  const setRule = (/** @type {string} */ line) => eventually(() => cluster.cli(["rule", "set", ...line.split(" ")]));

  it("shows the rules of a key, their refusals, and a write that overrode them", async () => {
    await cluster.putAll([["/app/pool", "10"]]);
    await setRule("/app --keys 5 --bytes 1GiB --value-bytes 64KiB --writes 200MiB/h --deletes 20/10m --keep 7");
    await setRule("/app/po --keys 9 --warn");
    await visit(cluster, "/ui/keys?key=/app/pool", async (page) => {
      const rules = table(page, "Rules");
      for (const text of ["Keys: 1 of 5", "of 1.0 GiB", "64.0 KiB", "of 200 MiB per 1 h", "0 of 20 keys per 10 min"])
        await rules.getByText(text).waitFor();
      assert.deepEqual(await rules.getByRole("link").allInnerTexts(), ["/app"]);
      await cluster.cli(["rule", "freeze", "/app", "--note", MARKUP]);
      await page.getByRole("alert").filter({ hasText: "/app is frozen." }).getByText(MARKUP).waitFor();

      const refusal = page.locator(".notice.bad").filter({ hasText: MARKUP });
      await button(page, "Delete key").click();
      await button(page, "Delete").click();
      await refusal.waitFor();
      assert.doesNotMatch(await page.getByRole("dialog").innerText(), /have changed|may have happened/);
      await button(page, "Cancel").click();
      await page.getByRole("dialog").waitFor({ state: "detached" });
      await button(page, "Edit").click();
      await page.getByRole("textbox", { name: "Value" }).fill("20");
      await button(page, "Save").click();
      await refusal.waitFor();
      assert.doesNotMatch(await page.locator("main").innerText(), /while you were editing|may have happened/);
      await rules.getByText("Last:").waitFor();
      await assertAccessible(page);
      await button(page, "Cancel").click();
      await button(page, "Discard").click();

      await cluster.cli(["put", "/app/pool", "30", "--override", "--note", "repair"]);
      await rules.getByRole("link").click();
      await button(page, "Show the log").click();
      await table(page, "Log").getByRole("row", { name: "repair" }).getByText("Overrode the rules").waitFor();

      await page.getByRole("link", { name: "Rules", exact: true }).click();
      await rules.getByRole("row", { name: "/app/po" }).getByText("Only warns").waitFor();
      await rules.getByRole("row", { name: "Frozen" }).getByText(MARKUP, { exact: true }).waitFor();
      await page.setViewportSize(NARROW.viewport);
      await assertFits(page);
    });
  });

  it("tells the two rules of a path apart, with their violations and without hidden usage", async () => {
    await setRule("/shop --keys 7");
    await setRule("/shop --team --value-bytes 2 --warn");
    await cluster.cli(["put", "/shop/pool", "1000", "--note", "Overrode the rules"]);
    await cluster.cli(["role", "add", "shop"]);
    await cluster.cli(["role", "grant", "shop", "rules"]);
    await visit(cluster, "/ui/keys?key=/shop", async (page) => {
      const row = (/** @type {string} */ name) => table(page, "Rules").getByRole("row", { name });
      await row("Operator").getByText("Keys: 1 of 7").waitFor();
      for (const text of ["Warned", "/shop/pool"]) await row("Team").getByText(text, { exact: true }).waitFor();
      await button(page, "Show the log").click();
      await table(page, "Log").getByRole("row", { name: "Rule set Team" }).waitFor();
      await table(page, "Log").locator("q").getByText("Overrode the rules").waitFor();
      await assertAccessible(page);
      await page.setViewportSize(NARROW.viewport);
      await assertFits(page);

      const hidden = { path: "/shop", limits: { keys: 7 }, keys: 0, bytes: 0, refusals: 0, usage_hidden: true };
      await page.route("**/v1/config/list-rules", (route) => route.fulfill({ json: { rules: [hidden] } }));
      await row("Keys: at most 7").getByText("Unknown").waitFor();
      assert.doesNotMatch(await row("Operator").innerText(), /\b0\b/);

      await page.goto(`${cluster.url}/ui/users`);
      await page.getByText("Change the team's rules").waitFor();
    });
  });

  it("follows the readers of a directory through a rollout", async () => {
    await cluster.putAll([["/orders/pool", "10"]]);
    await setRule("/orders --keys 5");
    writeFileSync(join(cluster.directory, "orders.json"), '{"pool": 20}');
    for (const name of ["one", "two"])
      cluster.paste(`export QUORATE_READER=${name}; quorate exec /orders -- sleep 600`);
    await visit(cluster, "/ui/keys?key=/orders", async (page) => {
      const readers = table(page, "Readers");
      for (const name of ["one", "two"]) await readers.getByRole("row", { name }).getByText("Accepted").waitFor();
      cluster.paste("quorate rollout orders.json --to /orders --steps 1,100% --wait 10m --yes --note 'ticket 812'");
      const rollout = page.locator(".card").filter({ hasText: "Rollout to /orders" });
      for (const text of ["ticket 812", "1 of 1"]) await rollout.getByText(text, { exact: true }).waitFor();
      await readers.getByText("Has the candidate").waitFor();
      await assertAccessible(page);
      await cluster.cli(["rule", "freeze", "/orders", "--note", "stop"]);
      await rollout.waitFor({ state: "detached" });
    });
  });

  it("draws one page of 10 000 readers, with the problems first", async () => {
    const sound = { path: "/fleet", revision: 4, refused_revision: 0, fault: "", candidate_id: 0, candidate_fault: "" };
    const readers = Array.from({ length: 10_000 }, (_, at) => ({
      state: { ...sound, name: `reader-${at}` },
      address: "10.0.0.7",
      presence: "present",
    }));
    Object.assign(readers[9000].state, { refused_revision: 5, fault: MARKUP });
    Object.assign(readers[9001].state, { candidate_id: 7, candidate_fault: "the pool is empty" });
    for (const at of [9002, 9003, 9004]) readers[at].state.candidate_id = 7;
    [readers[9002].presence, readers[9003].presence] = ["broken", "left"];
    const chosen = readers.slice(9001, 9005).map(({ state }) => state.name);
    const rollouts = [{ path: "/fleet", candidate_id: 7, step: "2 of 3", readers: chosen }];
    const json = { readers, rollouts, watcher_count: 3, missing: ["n3: timed out"] };
    const story = async (/** @type {Page} */ page) => {
      await page.route("**/v1/config/readers", (route) => route.fulfill({ json }));
      await page.goto(`${cluster.url}/ui/keys?key=/fleet`);
      for (const text of ["Refused revision 5", MARKUP, "the pool is empty", "Connection broken", "Left"])
        await table(page, "Readers").getByText(text).waitFor();
      for (const text of ["1 of 4", "3 other watchers", "n3: timed out"]) await page.getByText(text).waitFor();
      assert.ok((await page.locator("main *").count()) < 1000);
      await assertFits(page);
      await button(page, "Next page").click();
      await page.getByText(/16–30 of 10\s000/).waitFor();
    };
    await visit(cluster, "/ui/keys", story, NARROW);
  });

  it("shows no error to a user without rights, or at an older member", async () => {
    await cluster.putAll([["/plain", "text"]]);
    const refusals = [
      { status: 403, json: { error: "a right is missing", kind: "permission_denied", happened: "no" } },
      { status: 501, json: { error: "not implemented", kind: "unimplemented", happened: "no" } },
      { status: 404, json: { error: "there is no such path" } },
    ];
    await visit(cluster, "/ui/keys", async (page) => {
      for (const refusal of refusals) {
        await page.route("**/v1/config/*", (route) => route.fulfill(refusal));
        const refused = ["readers", "list-rules"].map((name) => page.waitForResponse(`**/v1/config/${name}`));
        await Promise.all([...refused, page.goto(`${cluster.url}/ui/keys?key=/plain`)]);
        await page.getByRole("group", { name: "Value" }).waitFor();
        assert.equal(await page.locator(".notice").count(), 0);
        await page.getByRole("link", { name: "Rules", exact: true }).click();
        await page.getByRole("heading", { name: /may not see the rules|cannot list rules/ }).waitFor();
        assert.equal(await page.locator(".notice").count(), 0);
        await page.goto("about:blank");
      }
    });
  });
});
