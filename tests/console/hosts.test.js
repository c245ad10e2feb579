// The view Hosts. The test writes the keys that an agent would write.

import assert from "node:assert/strict";
import { test } from "node:test";

import { assertAccessible, assertFits, eventually, startCluster, visit } from "./harness.js";

const MARKUP = "<img src=x onerror=alert(1)>";

test("Hosts shows what runs on a host, its failure and its maintenance", async (context) => {
  const cluster = await startCluster();
  context.after(() => cluster.stop());
  // A new cluster knows hosts only after it has raised its state version.
  await eventually(() => cluster.call("discovery/remove-host", { name: "none" }));
  await visit(cluster, "/ui/hosts", async (page) => {
    const row = (/** @type {string} */ text) => page.getByRole("row").filter({ hasText: text });
    await page.getByRole("heading", { name: "No hosts" }).waitFor();
    cluster.paste(await page.locator(".command code").innerText());
    await row("web-7").getByText("1 of 1 healthy").waitFor();

    const checks = [{ id: "disk", result_of: "script", status: "passing", note: MARKUP }];
    const record = { name: "web-7", address: "10.0.0.7", metadata: { rack: "7" }, checks };
    await cluster.call("kv/put", { key: "/services/@hosts/web-7", value: JSON.stringify(record) });
    await cluster.call("kv/put", { key: "/services/@hosts/web-7/alive", value: "{}", ttl_ms: 600_000 });
    await row("web-7").getByText("Alive").waitFor();
    await assertAccessible(page);

    await cluster.putAll(Array.from({ length: 25 }, (_, n) => [`/services/@hosts/db-${n}`, `{"name":"DB-${n}"}`]));
    await row("web-7").waitFor({ state: "detached" });
    await page.getByRole("button", { name: "Next page" }).click();
    await row("web-7").waitFor();
    await page.getByRole("searchbox").fill("Db-24");
    await row("DB-24").waitFor();
    assert.equal(await page.getByRole("row").count(), 2);
    await page.getByRole("searchbox").fill("w");
    await page.getByRole("link", { name: "web-7" }).click();
    for (const text of [MARKUP, "rack=7", "10.0.0.7:8080"]) await page.getByText(text).first().waitFor();

    await page.getByRole("button", { name: "Maintenance of web-7" }).click();
    await page.getByLabel("Reason").fill("new disk");
    await page.getByRole("dialog").getByRole("button", { name: "Begin maintenance" }).click();
    await row("orders-7").getByText("new disk").waitFor();
    for (const [name, toast] of [
      ["orders-7", "its host is in maintenance"],
      ["web-7", "is no longer in maintenance"],
    ]) {
      await page.getByRole("button", { name: `End maintenance of ${name}` }).click();
      await page.getByRole("dialog").getByRole("button", { name: "End maintenance" }).click();
      await page.getByText(toast).waitFor();
    }
    await row("orders-7").getByText("Passing").waitFor();

    await page.getByRole("link", { name: "orders", exact: true }).click();
    await page.getByRole("link", { name: "orders 1 of 1 healthy" }).waitFor();
    assert.equal(await page.getByText("@hosts").count(), 0);
    await page.getByRole("link", { name: "web-7" }).click();
    await cluster.call("kv/delete", { key: "/services/@hosts/web-7/alive" });
    await page.getByText("Failed", { exact: true }).waitFor();
    await row("orders-7").getByText("Critical").waitFor();
    await assertAccessible(page);
    await page.setViewportSize({ width: 360, height: 700 });
    await assertFits(page);

    await page.goto(new URL("hosts?name=a/b", page.url()).href);
    await page.getByRole("heading", { name: "No such host" }).waitFor();
  });
});
