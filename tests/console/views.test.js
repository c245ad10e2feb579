// The views Services, Locks, Leases and Users. The tests share one member, and the last ones enable access control.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { assertAccessible, assertFits, eventually, PASSWORD, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = `<img src=x onerror="alert(1)"><script>'`;
const HOSTILE = `${MARKUP}\u202eevil`;
const HOSTILE_SHOWN = `${MARKUP}\\u{202e}evil`;
const NARROW = { width: 360, height: 700 };

/** @type {(page: Page, text: string) => import("playwright-core").Locator} */
const row = (page, text) => page.getByRole("row").filter({ hasText: text });
/** @type {(page: Page, name: string) => Promise<void>} */
const open = (page, name) => page.getByRole("navigation", { name: "Views" }).getByRole("link", { name }).click();
/** @type {(page: Page, name: string) => Promise<void>} */
const answer = (page, name) => page.getByRole("dialog").getByRole("button", { name }).click();

describe("the views", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  before(async () => void (cluster = await startCluster()));
  after(() => cluster.stop());

  /** @type {(service: string, id: string, more?: object) => Promise<unknown>} */
  const register = (service, id, more) =>
    cluster.request("PUT", `/v1/services/${service}/${id}?permanent`, { address: "10.0.0.7", port: 80, ...more });
  /** @type {(request: object) => Promise<{ token: number, lease_id: string }>} */
  const acquire = (request) => cluster.call("lock/acquire", { acquire_id: "1", ttl_ms: 600_000, ...request });

  test("an empty view shows a command that fills it", () =>
    visit(cluster, "/ui/leases", async (page) => {
      const steps = [
        ["Leases", "No leases", "/workers/7"],
        ["Locks", "No locks are held", "backup"],
        ["Services", "No services", "10.0.0.7:8080"],
        ["Users", "No users", "Password"],
      ];
      // A new cluster accepts users only after it has raised its state version.
      await eventually(() => cluster.call("auth/role-add", { name: "probe" }));
      await cluster.call("auth/role-delete", { name: "probe" });
      for (const [view, empty, filled] of steps) {
        await open(page, view);
        await page.getByRole("heading", { name: empty }).waitFor();
        cluster.paste(await page.locator(".command code").innerText()).stdin.end(`${PASSWORD}\n`);
        await row(page, filled).waitFor();
      }
      await page.getByText("Access control is off").waitFor();
      await cluster.call("auth/user-delete", { name: "root" });
    }));

  test("Services shows the note of each check, and changes maintenance", async () => {
    const checks = [
      { ttl_ms: 3_600_000, status: "critical", note: "the disk is slow", id: "disk", name: "Disk latency" },
      { ttl_ms: 7_200_000, status: "critical", note: HOSTILE },
    ];
    const consul = { name: "web", id: "web-2:8080" };
    const document = { address: "10.0.0.8", port: 80, tags: [MARKUP], metadata: { rack: "7" }, checks, consul };
    await cluster.call("kv/put", { key: "/services/web/web-2-8080-e6c36e4a94ceebb6", value: JSON.stringify(document) });
    await cluster.call("kv/put", { key: "/services/web/broken", value: "{" });
    await register("web", "web-1");
    await visit(cluster, "/ui/services", async (page) => {
      await page.getByRole("link", { name: "web 1 of 3 healthy" }).click();
      assert.equal(new URL(page.url()).search, "?name=web");
      for (const text of ["the disk is slow", HOSTILE_SHOWN, "rack=7", "Disk latency", "web-2:8080"])
        await row(page, "web-2").getByText(text).waitFor();
      await row(page, "broken").getByText("Unreadable").waitFor();

      await page.getByRole("button", { name: "Maintenance of web-1" }).press("Enter");
      await page.getByLabel("Reason").fill("new disk");
      await page.keyboard.press("Enter");
      await row(page, "web-1").getByText("new disk").waitFor();
      assert.deepEqual((await cluster.call("discovery/resolve", { service: "web" })).instances, []);
      await assertAccessible(page);

      await page.setViewportSize(NARROW);
      await assertFits(page);
      await page.getByRole("button", { name: "End maintenance of web-1" }).click();
      await answer(page, "End maintenance");
      await row(page, "web-1").getByText("Passing").waitFor();
      await cluster.call("discovery/report-health", {
        service: "web",
        id: "web-1",
        health: "warning",
        note: "too hot",
      });
      await row(page, "web-1").getByText("too hot").waitFor();
    });
  });

  test("Services requests and draws one page of 5 000 instances", async () => {
    const ids = Array.from({ length: 5000 }, (_, at) => `i-${String(at).padStart(4, "0")}`);
    await cluster.putAll(ids.map((id) => [`/services/big/${id}`, '{"address": "10.0.0.9", "port": 80}']));
    await visit(cluster, "/ui/services?name=big", async (page, calls) => {
      const shown = () => page.getByRole("table").getByRole("link").allInnerTexts();
      await page.getByText(/^1–25 of 5.000$/).waitFor();
      assert.deepEqual(await shown(), ids.slice(0, 25));
      await page.getByRole("button", { name: "Next page" }).click();
      await row(page, "i-0025").waitFor();
      assert.deepEqual(await shown(), ids.slice(25, 50));
      await page.getByLabel("Id begins with").fill("i-432");
      await row(page, "i-4320").waitFor();
      assert.deepEqual(await shown(), ids.slice(4320, 4330));

      const reads = calls.filter(({ name }) => !/status$|^discovery\/services$/.test(name));
      assert.ok(reads.every(({ name, body }) => name === "discovery/resolve" && body.limit === 25));
      assert.deepEqual([...new Set(reads.map(({ body }) => body.after))], ["", "i-0024", "i-431~"]);

      await cluster.call("discovery/report-health", { service: "big", id: "i-4999", health: "critical" });
      await page.getByLabel("Id begins with").fill("i-4");
      await row(page, "i-4000").waitFor();
      await page.getByRole("button", { name: "Not passing" }).click();
      await page.reload();
      await row(page, "i-4999").waitFor();
      assert.deepEqual(await shown(), ["i-4999"]);
      await page.getByRole("link", { name: /^big / }).click();
      await row(page, "i-0000").waitFor();
      await page.goBack();
      await row(page, "i-4999").waitFor();
    });
  });

  test("Locks shows holder and queue, and releases only the hold of its question", async () => {
    const name = `jobs/../%2F#?${HOSTILE}`;
    const first = await acquire({ name, owner: "first" });
    cluster.background(["lock", name, "--owner", "second", "--ttl", "10m"]);
    cluster.background(["elect", "scheduler", HOSTILE, "--ttl", "10m"]);
    await visit(cluster, "/ui/locks", async (page) => {
      await row(page, "scheduler").filter({ hasText: "Election" }).getByText(HOSTILE_SHOWN).waitFor();
      await row(page, "first").getByText("next: second").waitFor();
      await row(page, "first")
        .getByRole("cell", { name: String(first.token), exact: true })
        .waitFor();
      await assertAccessible(page);
      await row(page, "first").getByRole("link").click();
      await page.reload();
      await page.getByRole("table", { name: "Queue" }).getByText("second").waitFor();

      const release = page.getByRole("button", { name: /^Release/ });
      const holders = async () =>
        (await cluster.call("lock/describe", { name })).holders.map((/** @type {any} */ it) => it.owner);
      await release.click();
      await assertAccessible(page);
      await answer(page, "Cancel");
      assert.deepEqual(await holders(), ["first"]);

      await release.click();
      await cluster.call("lease/revoke", { lease_id: first.lease_id });
      await page.getByText("No client waits.").waitFor();
      await answer(page, "Force release");
      await page.getByText("That hold had already ended.").waitFor();
      assert.deepEqual(await holders(), ["second"]);

      await page.setViewportSize(NARROW);
      await assertFits(page);
      await release.click();
      await answer(page, "Force release");
      await page.getByRole("heading", { name: "No holder" }).waitFor();
      assert.deepEqual(await holders(), []);
    });
  });

  test("Locks pages, filters, and opens a name that is not UTF-8", async () => {
    await Promise.all(Array.from({ length: 51 }, (_, at) => acquire({ name: `many-${100 + at}` })));
    await acquire({ name_base64: Buffer.from("raw\xff", "latin1").toString("base64"), owner: "binary" });
    await visit(cluster, "/ui/locks?prefix=many-", async (page) => {
      await page.getByRole("button", { name: "Next page" }).click();
      await row(page, "many-150").waitFor();
      assert.equal(await row(page, "many-").count(), 1);
      await page.getByLabel("Name begins with").fill("raw");
      await page.getByRole("link", { name: /^raw.?\\xff$/ }).click();
      await page.getByRole("table", { name: "Holder" }).getByText("binary").waitFor();
    });
  });

  test("Load names the caller and the subtree, and leads into a subtree", async () => {
    const put = () => cluster.call("kv/put", { key: `/busy/team/${HOSTILE}`, value: "x".repeat(100_000) });
    await put();
    await visit(cluster, "/ui/load", async (page) => {
      const table = (/** @type {string} */ name) => page.getByRole("table", { name });
      await table("Largest subtrees").getByRole("link", { name: "/busy/team/" }).click();
      await eventually(async () => {
        await put();
        assert.equal(await table("Busy subtrees").getByText(HOSTILE_SHOWN).count(), 1);
      });
      assert.match(await table("Callers").innerText(), /127\.0\.0\.1/);
      await table("Largest subtrees").getByText("97.7 KiB").waitFor();
      await assertAccessible(page);
      await page.setViewportSize(NARROW);
      await assertFits(page);
    });
  });

  test("Leases reads only one page, and shows the keys and the end of a lease", async () => {
    const { lease_id } = await cluster.call("lease/grant", { lease_id: "1", ttl_ms: 3_600_000 });
    await cluster.call("kv/put", { key: `/leased/${HOSTILE}`, lease_id });
    await Promise.all(
      Array.from({ length: 30 }, (_, at) => cluster.call("lease/grant", { lease_id: `1${at}`, ttl_ms: 600_000 })),
    );
    await visit(cluster, "/ui/leases", async (page, calls) => {
      await row(page, lease_id).getByText("1 h", { exact: true }).waitFor();
      const asked = calls.filter(({ name }) => name === "lease/time-to-live").map(({ body }) => body.lease_id);
      assert.equal(new Set(asked).size, 20);
      await assertAccessible(page);
      await page.getByRole("link", { name: lease_id }).click();
      await page.getByRole("table", { name: "Keys" }).getByText(HOSTILE_SHOWN).waitFor();
      await page.setViewportSize(NARROW);
      await assertFits(page);
      await cluster.call("lease/revoke", { lease_id });
      await page.getByRole("heading", { name: "No such lease" }).waitFor();
    });
  });

  describe("with access control", () => {
    before(async () => {
      await register("shop", "shop-1");
      await register("secret", "secret-1");
      await acquire({ name: "/shop/nightly", owner: "cron" });
      await acquire({ name: "/secret/nightly", owner: "spy" });
      await cluster.enableUsers({
        alice: ["read /services/shop/", "read /shop/"],
        [HOSTILE]: ["cluster", "write /a../m"],
      });
    });

    /** @type {(page: Page, name: string) => Promise<void>} */
    const logIn = async (page, name) => {
      await page.getByLabel("User", { exact: true }).fill(name);
      await page.getByLabel("Password", { exact: true }).fill(PASSWORD);
      await answer(page, "Log in");
    };

    test("Users shows root all accounts and their grants", () =>
      visit(cluster, "/ui/users", async (page) => {
        await logIn(page, "root");
        const roles = page.getByRole("table", { name: "Roles" });
        await roles
          .getByRole("row")
          .filter({ hasText: HOSTILE_SHOWN })
          .getByText("keys from /a to before /m")
          .waitFor();
        await cluster.call("auth/token-create", { role: "alice", note: "the web shop" });
        await row(page, "the web shop").waitFor();
        await assertAccessible(page);
        await row(page, "the web shop").getByRole("link", { name: "alice" }).click();
        await roles.getByText("Everything", { exact: true }).waitFor({ state: "detached" });
        await roles.getByText("/services/shop and everything below it").waitFor();
        await page.setViewportSize(NARROW);
        await assertFits(page);
      }));

    test("a user with narrow rights sees only what the grants allow", () =>
      visit(cluster, "/ui/services?name=secret", async (page) => {
        const assertHidden = async () => assert.doesNotMatch(await page.locator("main").innerText(), /secret|evil/);
        await logIn(page, "alice");
        await page.getByRole("heading", { name: "You may not see this service" }).waitFor();
        await page.getByRole("link", { name: "shop 1 of 1 healthy" }).click();
        await page.getByRole("button", { name: "Maintenance of shop-1" }).click();
        await answer(page, "Begin maintenance");
        await page.getByRole("dialog").getByRole("alert").getByText("/services/shop").waitFor();
        await answer(page, "Cancel");
        await assertHidden();
        const visible = { Locks: "/shop/nightly", Leases: "/shop/nightly", Users: "/services/shop", Cluster: "Leader" };
        for (const [view, text] of Object.entries(visible)) {
          await open(page, view);
          await page.getByRole("heading", { name: view, level: 1 }).waitFor();
          await row(page, text).waitFor();
          await assertHidden();
        }
      }));
  });
});
