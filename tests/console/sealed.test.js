// Sealed values: their label, and the edits that would drop or damage a seal.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, describe, it } from "node:test";

import { PROGRAM } from "./harness/cluster.js";
import { assertAccessible, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {"saves" | "asks" | "refuses"} Outcome */

/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const button = (page, name) => page.getByRole("button", { name, exact: true });
const shownValue = (/** @type {Page} */ page) => page.getByRole("group", { name: "Value" });
const editor = (/** @type {Page} */ page) => page.getByRole("textbox", { name: "Value" });

const QUESTION = "Save without the seal?";
const REFUSAL = "A sealed text is damaged or incomplete";

/**
 * `$A`, `$B` and `$C` are sealed texts. `$A-4` lacks its last four characters.
 * @type {[before: string, after: string, outcome: Outcome][]}
 */
const EDITS = [
  ["$A", "hunter2", "asks"],
  ["$A", "(sealed)", "asks"],
  ["$A", "", "asks"],
  ['{"user": "$A", "password": "$B"}', '{"user": "$A", "password": "hunter2"}', "asks"],
  ['{"password": "$A"}', '{"password": "hunter2", "old": "$A"}', "asks"],
  ["a: $A\nb: 1", "a: hunter2\nb: $B", "asks"],
  ["a: $A", "b: hunter2", "asks"],
  ["a: &x $A", "a: hunter2\nb: &x $A", "asks"],
  ["a: &x '$A'\nb: *x", "a: &x '$A'\nb: hunter2", "asks"],
  ["<b><a>$A</a></b>", "<b><!--\n<a>$A</a>\n--><a>hunter2</a></b>", "asks"],
  ["<a>$A</a>\n<b>$B</b>", "<!-- <a>$A</a> -->\n<a>hunter2</a>\n<b>$B</b>", "asks"],
  ['KEY="$A"', '# KEY="$A"\nKEY=hunter2', "asks"],
  ['["$A", "$B"]', '["$A", "hunter2"]', "asks"],
  ["a=$A", "a=$A\na=hunter2", "asks"],
  ["a: $A\nb: $B", "a: $A\nc: hunter2", "asks"],
  ["- name: a\n  value: $A", "- name: a\n  value: $A\n- name: b\n  value: 1", "saves"],
  ["$A", "$A-1", "refuses"],
  ["$A", "$A-4", "refuses"],
  ['{"key": "$A"}', '{"key": "$A-8"}', "refuses"],
  ["plain", "$B-100", "refuses"],
  ["plain", "sealed:YWdl", "refuses"],
  ["$A", "$B\n", "saves"],
  ["a: $A", "$B", "saves"],
  ["a: $A", "renamed: $A", "saves"],
  ["a: $A\nb: 1", "b: 1", "saves"],
  ["a: $A\nb: $B", "b: $B", "saves"],
  ["# a: $A\nb: 1", "b: 2", "saves"],
  ["plain", "$A", "saves"],
  ['{"pool": 1, "key": "$A"}', '{\n  "key": "$B",\n  "pool": 2\n}', "saves"],
  ['[{"key": "$A"}]', '[{"key": "$C"}, {"key": "$A"}]', "saves"],
  ['pool: 1\nkey: "$A-1"', 'pool: 2\nkey: "$A-1"', "saves"],
];

describe("sealed values", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  /** @type {Record<string, string>} */
  const texts = {};
  before(async () => {
    cluster = await startCluster();
    const recipient = /age1\w+/.exec(execFileSync(PROGRAM, ["seal", "keygen"], { stdio: "pipe" }).toString())?.[0];
    // A long value, so that a cut leaves a message that looks complete.
    for (const name of "ABC") texts[name] = (await cluster.cli(["seal", recipient ?? ""], name.repeat(40))).trim();
  });
  after(() => cluster.stop());

  const filled = (/** @type {string} */ template) =>
    template.replace(/\$([ABC])(-\d+)?/g, (_, name, cut) => texts[name].slice(0, cut && Number(cut)));
  /** @type {(key: string, template: string) => Promise<number>} */
  const put = async (key, template) => (await cluster.call("kv/put", { key, value: filled(template) })).header.revision;
  const stored = async (/** @type {string} */ key) => (await cluster.call("kv/get", { key })).kv?.value;

  it("asks before a seal is dropped, refuses a damaged one, and saves other edits at once", async () => {
    for (const [at, [old]] of EDITS.entries()) await put(`/edit-${at}`, old);
    await visit(cluster, "/ui/keys", async (page, calls) => {
      const signs = {
        saves: button(page, "Edit"),
        asks: page.getByRole("dialog", { name: QUESTION }),
        refuses: page.getByText(REFUSAL),
      };
      for (const [at, [old, edited, outcome]] of EDITS.entries()) {
        await page.getByRole("treeitem", { name: `edit-${at}`, exact: true }).click();
        await page.getByRole("heading", { name: `edit-${at}` }).waitFor();
        await button(page, "Edit").click();
        await editor(page).fill(filled(edited));
        calls.length = 0;
        await button(page, "Save").click();
        await signs.saves.or(signs.asks).or(signs.refuses).waitFor();
        assert.ok(await signs[outcome].isVisible(), `the console ${outcome} when ${old} becomes ${edited}`);
        assert.equal(calls.filter(({ name }) => name === "kv/put").length, outcome === "saves" ? 1 : 0);
        if (outcome === "asks") await button(page, "Keep editing").click();
        if (outcome !== "saves") {
          await editor(page).fill(filled(old));
          await button(page, "Cancel").click();
        }
        assert.equal(await stored(`/edit-${at}`), filled(outcome === "saves" ? edited : old));
      }
    });
  });

  it("stops the same edits as quorate put", async () => {
    for (const [at, [old, edited, outcome]] of EDITS.entries()) {
      await put(`/put-${at}`, old);
      const written = cluster.cli(["put", `/put-${at}`, filled(edited)]);
      if (outcome === "saves") await written;
      else await assert.rejects(written, outcome === "asks" ? /not sealed/ : /damaged/, `${old} becomes ${edited}`);
    }
  });

  it("asks about a password that is typed behind the sealed text", async () => {
    await put("/behind", "$A\n");
    await visit(cluster, "/ui/keys?key=/behind", async (page) => {
      await button(page, "Edit").click();
      await editor(page).fill(filled("$A\nhunter2"));
      await page.keyboard.press("Control+Enter");
      await page.getByRole("dialog", { name: QUESTION }).waitFor();
      assert.equal(await stored("/behind"), filled("$A\n"));
    });
  });

  it("asks when the value was sealed during the edit, and saves if the user agrees", async () => {
    await put("/race", "key: plain");
    await visit(cluster, "/ui/keys?key=/race", async (page) => {
      await button(page, "Edit").click();
      await editor(page).fill("key: mine");
      await put("/race", 'key: "$A"');
      await button(page, "Replace it with my edit").click();
      await page.getByText("These fields lose their sealed text: key.").waitFor();
      await assertAccessible(page);
      await button(page, "Save unsealed").click();
      await shownValue(page).getByText("key: mine").waitFor();
      assert.equal(await stored("/race"), "key: mine");
    });
  });

  it("refuses a damaged text in a new key", () =>
    visit(cluster, "/ui/keys", async (page) => {
      await button(page, "New key").click();
      await page.getByLabel("Key", { exact: true }).fill("/new");
      await editor(page).fill(filled("$A-3"));
      await button(page, "Create").click();
      await page.getByText(REFUSAL).waitFor();
      assert.equal(await stored("/new"), undefined);
    }));

  it("labels only sealed texts, and warns before a plain version is restored", async () => {
    const plain = await put("/shown", '{"a": "$A", "b": "(sealed)"}');
    await visit(cluster, "/ui/keys?key=/shown", async (page) => {
      const warning = page.getByText("The value has “(sealed)” as plain text.");
      const labelled = page.locator(".line:has(.sealed)");
      await warning.waitFor();
      assert.deepEqual(await labelled.allTextContents(), ['  "a": "(sealed)",']);
      await assertAccessible(page);

      await put("/shown", '{"a": "$A", "b": "$B"}');
      await warning.waitFor({ state: "detached" });
      assert.equal(await labelled.count(), 2);
      await button(page, `Compare revision ${plain}`).click();
      await page.getByText("These fields lose their sealed text: b.").waitFor();
      await page.getByText(`“Revision ${plain}” has “(sealed)” as plain text.`).waitFor();
      assert.deepEqual([await page.locator("del .sealed").count(), await page.locator("ins .sealed").count()], [1, 0]);
      await button(page, "Close").click();

      await put("/shown", "$A-1");
      await page.getByText("The value has a sealed text that is damaged or incomplete.").waitFor();
    });
  });
});
