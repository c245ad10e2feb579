// The Keys view, as a person uses it.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, before, describe, it } from "node:test";

import { assertAccessible, assertFits, eventually, interceptOnce, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const button = (page, name) => page.getByRole("button", { name, exact: true });
/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const row = (page, name) => page.getByRole("treeitem", { name, exact: true });
const shownValue = (/** @type {Page} */ page) => page.getByRole("group", { name: "Value" });
const editor = (/** @type {Page} */ page) => page.getByRole("textbox", { name: "Value" });
const urlOf = (/** @type {string} */ key) => `/ui/keys?${new URLSearchParams({ key })}`;
/** @type {(directory: string, length: number) => [string, string][]} */
const numbered = (directory, length) =>
  Array.from({ length }, (_, at) => [`${directory}/k${String(at).padStart(5, "0")}`, "v"]);

describe("keys", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  before(async () => (cluster = await startCluster()));
  after(() => cluster.stop());
  const put = (/** @type {string} */ key, /** @type {string} */ value) => cluster.call("kv/put", { key, value });
  const stored = async (/** @type {string} */ key) => (await cluster.call("kv/get", { key })).kv;

  it("shows the command that fills it, and creates a key without replacing one", () =>
    visit(cluster, "/ui/keys", async (page) => {
      cluster.paste(await page.locator(".command code").innerText());
      await row(page, "config").click();
      await row(page, "greeting").waitFor();

      await button(page, "New key").click();
      await page.keyboard.type("greeting");
      await editor(page).fill("20");
      await button(page, "Create").click();
      await page.getByText("This key exists already").waitFor();
      await assertAccessible(page);
      await page.getByLabel("Key", { exact: true }).fill("/config/db/pool");
      await button(page, "Create").click();
      await page.getByRole("treeitem", { name: "pool", selected: true }).waitFor();
      assert.equal((await stored("/config/greeting")).value, "hello");

      await put("/config/db/pool", "thirty");
      await shownValue(page).getByText("thirty").waitFor();
      await page.goBack();
      await page.getByRole("table", { name: "Children" }).getByText("greeting").waitFor();
    }));

  it("shows a concurrent change as a diff, and never overwrites it unseen", async () => {
    const { lease_id } = await cluster.call("kv/put", { key: "/edit", value: "a\r\nb\r\n", ttl_ms: 3_600_000 });
    const change = (/** @type {string} */ value) => cluster.call("kv/put", { key: "/edit", value, keep_lease: true });
    await visit(cluster, urlOf("/edit"), async (page) => {
      // The other write arrives just before the save, so only the member can notice it.
      await interceptOnce(page, "kv/put", (route) => change("a\r\ntheirs\r\n").then(() => route.continue()));
      await button(page, "Edit").click();
      await editor(page).fill("a\nmine\n");
      await button(page, "Save").click();
      await page.locator("del", { hasText: "theirs" }).waitFor();
      await page.locator("ins", { hasText: "mine" }).waitFor();
      assert.equal((await stored("/edit")).value, "a\r\ntheirs\r\n");
      await assertAccessible(page);

      await editor(page).focus();
      await change("a\r\nthird\r\n");
      await page.locator("del", { hasText: "third" }).waitFor();
      assert.equal(await page.locator("textarea:focus").inputValue(), "a\nmine\n");
      await page.getByRole("link", { name: "Locks" }).click();
      await button(page, "Keep editing").click();
      await button(page, "Replace it with my edit").click();
      await shownValue(page).getByText("mine").waitFor();
      const kv = await stored("/edit");
      assert.deepEqual([kv.value, kv.lease_id], ["a\r\nmine\r\n", lease_id]);
    });
  });

  it("writes once when the answer to a save is lost", async () => {
    await put("/lost", "old");
    await visit(cluster, urlOf("/lost"), async (page, calls) => {
      await interceptOnce(page, "kv/put", (route) => route.fetch().then(() => route.abort()));
      await button(page, "Edit").click();
      await editor(page).fill("new");
      await page.keyboard.press("Control+Enter");
      await page.getByText("Saved.").waitFor();
      assert.equal(calls.filter(({ name }) => name === "kv/put").length, 2);
      assert.equal((await stored("/lost")).version, 2);
    });
  });

  it("shows a sealed value as such, and that it has changed", async () => {
    const sealed = (/** @type {string} */ end) => `sealed:YWdlLWVuY3J5cHRpb24ub3JnL3Yx${"A".repeat(900)}${end}==`;
    const first = (await put("/sealed", `{"a": "${sealed("A")}", "b": "${sealed("B")}"}`)).header.revision;
    await put("/sealed", `{"a": "${sealed("A")}", "b": "${sealed("C")}"}`);
    await visit(cluster, urlOf("/sealed"), async (page) => {
      await shownValue(page).getByText('"b": "(sealed)"').waitFor();
      await button(page, `Compare revision ${first}`).click();
      await page.locator("ins").waitFor();
      const changed = await page.locator("del, ins").allTextContents();
      assert.deepEqual(changed, ['  "b": "(sealed)"', '  "b": "(sealed)"']);
      assert.doesNotMatch(await page.locator("body").innerText(), /AAAA/);
    });
  });

  it("restores an older value, also after a delete", async () => {
    const first = (await put("/story", "first")).header.revision;
    await put("/story", "second");
    await visit(cluster, urlOf("/story"), async (page) => {
      await button(page, `Compare revision ${first}`).click();
      await page.locator("del", { hasText: "second" }).waitFor();
      await put("/story", "third");
      await button(page, "Restore").click();
      await page.locator("del", { hasText: "third" }).waitFor();
      await button(page, "Restore").click();
      await shownValue(page).getByText("first").waitFor();

      await button(page, "Delete key").click();
      await button(page, "Delete").click();
      await page.getByText("This key was deleted").waitFor();
      await button(page, `Compare revision ${first + 1}`).click();
      await button(page, "Restore").click();
      await shownValue(page).getByText("second").waitFor();
    });
  });

  it("stores a note with each kind of write, and shows it as text in the history and the log", async () => {
    await cluster.call("kv/put", { key: "/noted/a", value: "1", note: "<b>first</b>" });
    const { header } = await put("/noted/b", "1");
    const withNote = async (/** @type {Page} */ page, /** @type {string} */ text, /** @type {string} */ action) => {
      await page.getByLabel("Note (optional)").fill(text);
      await button(page, action).click();
    };
    await visit(cluster, urlOf("/noted/b"), async (page) => {
      const history = page.getByRole("table", { name: "History" });
      await button(page, "Edit").click();
      await editor(page).fill("2");
      await withNote(page, "ä".repeat(129), "Save");
      await page.getByText("at most 256 bytes").waitFor();
      await withNote(page, "edited", "Save");
      await page.getByText("Saved.").waitFor();
      await history.getByText("edited").waitFor();
      await button(page, "Delete key").click();
      await withNote(page, "removed", "Delete");
      await history.getByText("removed").waitFor();
      await button(page, `Compare revision ${header.revision}`).click();
      await withNote(page, "brought back", "Restore");
      await history.getByText("brought back").waitFor();

      await page.locator(".key-path").getByRole("link", { name: "noted" }).click();
      await button(page, "Show the log").click();
      const log = page.getByRole("table", { name: "Log" });
      await log.getByText("<b>first</b>").waitFor();
      assert.match(await log.innerText(), /127\.[\d.]+\s+removed\s+Deleted \/noted\/b/);
      await assertAccessible(page);
    });
  });

  it("warns that a restored key has no lease", async () => {
    const { header, lease_id } = await cluster.call("kv/put", { key: "/worker", value: "here", ttl_ms: 3_600_000 });
    await cluster.call("lease/revoke", { lease_id });
    await visit(cluster, urlOf("/worker"), async (page) => {
      await button(page, `Compare revision ${header.revision}`).click();
      await page.getByText("The restored key has none").waitFor();
    });
  });

  it("opens and deletes the longest key, and does not deny a delete whose answer was lost", async () => {
    const key = `/${"ä".repeat(2047)}x`;
    await put(key, `["${"a".repeat(16_000)} the end"]`);
    await visit(cluster, urlOf(key), async (page) => {
      const unknown = { status: 424, json: { error: "too old", kind: "request_expired", happened: "unknown" } };
      await interceptOnce(page, "kv/txn", (route) => route.fetch().then(() => route.fulfill(unknown)));
      for (const part of [2, 3]) {
        await button(page, "Next part").click();
        await page.getByText(`Part ${part} of 3`).waitFor();
      }
      await shownValue(page).getByText('the end"').waitFor();

      await button(page, "Delete key").click();
      await button(page, "Delete").click();
      await page.getByText("The change may have happened").waitFor();
      await button(page, "Delete").click();
      await page.getByText("The keys are already gone.").waitFor();
      assert.equal(await stored(key), undefined);
    });
  });

  it("deletes only the keys that its question has counted", async () => {
    await cluster.putAll([
      ["/old", ""],
      ["/old/a", ""],
      ["/old/b/c", ""],
      ["/old-but-other", ""],
      ["/old0", ""],
    ]);
    await visit(cluster, urlOf("/old"), async (page) => {
      await button(page, "Delete directory").click();
      await page.getByText("This deletes 3 keys").waitFor();
      await put("/old/late", "");
      await button(page, "Delete").click();
      await page.getByText("This deletes 4 keys").waitFor();
      assert.ok(await stored("/old/a"));
      await button(page, "Delete").click();
      await page.getByText("Deleted 4 keys.").waitFor();
      const { kvs } = await cluster.call("kv/range", { start: "/old", end: "/ole" });
      assert.deepEqual(
        kvs.map((/** @type {{key: string}} */ kv) => kv.key),
        ["/old-but-other", "/old0"],
      );
    });
  });

  it("pages, searches and deletes a directory that is larger than one command", async () => {
    await cluster.putAll(numbered("/many", 10_050));
    await visit(cluster, urlOf("/many/k07000"), async (page, calls) => {
      await page.getByRole("treeitem", { name: "k07000", selected: true }).waitFor();
      await row(page, "Next page").click();
      await row(page, "k07050").waitFor();
      assert.ok((await page.getByRole("treeitem").count()) < 80);
      assert.ok(calls.every(({ name, body }) => name !== "kv/list" || body.page_size <= 50));

      const found = () => page.getByRole("list", { name: "Keys" }).getByRole("link").allInnerTexts();
      await page.keyboard.press("/");
      await page.keyboard.type("K10049");
      await eventually(async () => assert.deepEqual(await found(), ["/many/k10049"]));
      await page.getByRole("searchbox").fill("/many/k0999");
      await eventually(async () => assert.equal((await found()).length, 10));

      await page.getByRole("link", { name: "many", exact: true }).click();
      await button(page, "Delete directory").click();
      await page.getByText(/This deletes 10\s050 keys/).waitFor();
      await button(page, "Delete").click();
      await page.getByText(/Deleted 10\s050 keys\./).waitFor();
      await page.getByText("No key matches.").waitFor();
    });
  });

  it("keeps hostile names and values as text", async () => {
    const markup = `<img src=x onerror="alert(1)"><script>alert('2')<\\script>`;
    const names = [markup, "..", "a%2Fb#c?d=e&f+g", "gpj.\u202eexe", "two\nlines", "x".repeat(3000)];
    await cluster.putAll(names.map((name, at) => [`/odd/${name}`, `${markup} ${at}`]));
    await cluster.call("kv/put", { key_base64: "/wBr", value_base64: "AP8Q" });
    await visit(cluster, urlOf("/odd"), async (page) => {
      const labels = [markup, "..", "a%2Fb#c?d=e&f+g", "gpj.\\u{202e}exe", "two\\nlines", "xxxx"];
      for (const [at, label] of labels.entries()) {
        await page.getByRole("treeitem").filter({ hasText: label }).click();
        await shownValue(page).getByText(`${markup} ${at}`).waitFor();
        await assertFits(page);
      }
      assert.equal(await page.locator("main img, main script").count(), 0);

      await button(page, "List").click();
      await page.getByRole("link").filter({ hasText: "\\xff\\x00k" }).click();
      await page.reload();
      await shownValue(page).getByText("00 ff 10").waitFor();
      await button(page, "Edit").click();
      await editor(page).fill("00 f");
      await button(page, "Save").click();
      await page.getByText("Write each byte as two hexadecimal digits").waitFor();
      await editor(page).fill("00 FE");
      await button(page, "Save").click();
      await shownValue(page).getByText("00 fe").waitFor();
      assert.equal((await cluster.call("kv/get", { key_base64: "/wBr" })).kv.value_base64, "AP4=");
    });
  });

  it("draws a part of 1 MB of JSON, with its numbers as written", async () => {
    const items = Array.from({ length: 30_000 }, (_, at) => ({ at, name: `item number ${at}` }));
    const value = `{"id":12345678901234567890,"items":${JSON.stringify(items)}}`;
    const first = (await put("/big", value)).header.revision;
    await visit(cluster, urlOf("/big"), async (page, calls) => {
      await shownValue(page).getByText("12345678901234567890").waitFor();
      assert.ok((await page.locator("main *").count()) < 3000);
      await button(page, "Next part").click();
      await shownValue(page).getByText('"item number 100"').waitFor();
      await button(page, "Bytes").click();
      await shownValue(page).getByText("7b 22 69 64").waitFor();
      const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download the value").click()]);
      assert.ok((await readFile(await download.path(), "utf8")) === value);

      await put("/beside", "");
      await row(page, "beside").waitFor();
      assert.equal(calls.filter(({ name }) => name === "kv/get").length, 1);
      await put("/big", value.replace("item number 29000", "changed"));
      await page.getByRole("cell", { name: "Changed" }).waitFor();
      await button(page, `Compare revision ${first}`).click();
      await page.locator("ins").waitFor();
      assert.deepEqual(
        (await page.locator("del, ins").allInnerTexts()).map((text) => text.trim()),
        ['"name": "changed"', '"name": "item number 29000"'],
      );
    });
  });

  it("works by keyboard, in the dark and in a narrow window", async () => {
    await put("/a/settings", '{"retries": 3, "mode": "fast"}');
    const story = async (/** @type {Page} */ page) => {
      await row(page, "a").waitFor();
      for (const key of ["/", "Tab", "Tab", "Tab", "ArrowRight"]) await page.keyboard.press(key);
      await row(page, "settings").waitFor();
      for (const key of ["ArrowDown", "Enter"]) await page.keyboard.press(key);
      await shownValue(page).getByText('"retries"').waitFor();
      assert.equal(await page.locator(":focus").innerText(), "settings");
      await assertFits(page);
      await assertAccessible(page);

      await button(page, "Edit").press("Enter");
      await page.keyboard.type("oops");
      await page.keyboard.press("Control+Enter");
      await page.getByRole("dialog", { name: "Save invalid JSON?" }).waitFor();
      await page.keyboard.press("Escape");
      assert.match(await page.locator("textarea:focus").inputValue(), /^oops\{/);

      const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
      const dark = await background();
      await page.getByRole("button", { name: "Theme" }).press("Enter");
      assert.notEqual(await background(), dark);
    };
    await visit(cluster, "/ui/keys", story, { colorScheme: "dark", viewport: { width: 360, height: 700 } });
  });
});
