// A logout holds for pages in the back/forward cache, and for copies of the tab.

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";

import { logIn, PASSWORD, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

/** Only `root` may read the key at FIRST. */
const SECRET = "the password of the database";
const FIRST = "/ui/keys?key=/secret";
const DRAFT = "an unsaved edit";

/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const button = (page, name) => page.getByRole("button", { name, exact: true });
const editor = (/** @type {Page} */ page) => page.getByRole("textbox", { name: "Value" });
const loginDialog = (/** @type {Page} */ page) => page.getByRole("dialog", { name: "Log in" });

/** @param {Page} page */
async function beginDraft(page) {
  await button(page, "Edit").click();
  await editor(page).fill(DRAFT);
}

/** @param {Page} page */
async function logOut(page) {
  await button(page, "Log out").click();
  await loginDialog(page).waitFor();
}

/** @param {Page} page */
async function assertKeepsNothing(page) {
  assert.doesNotMatch(await page.content(), new RegExp(SECRET));
  assert.equal(await page.locator("textarea").count(), 0);
}

/**
 * Reports how the present page returns from the back/forward cache. A page that loads anew has lost these listeners, so a
 * report proves the cache.
 * @param {Page} page
 */
function reportReturn(page) {
  return page.evaluate(() => {
    let wasVisible = true;
    const isOpaque = (/** @type {Element} */ element) => getComputedStyle(element).opacity !== "0";
    // A modal dialog ignores the opacity of its ancestors.
    document.addEventListener(
      "resume",
      () => (wasVisible = [...document.querySelectorAll(":root, :modal")].some(isOpaque)),
    );
    window.addEventListener("pageshow", ({ persisted }) => {
      // The page may load again at once. That can lose a message to the browser's console, but no cookie.
      const report = JSON.stringify({ persisted, wasVisible, isEmpty: document.body.textContent === "" });
      document.cookie = `report=${encodeURIComponent(report)}; path=/`;
    });
  });
}

/**
 * Goes back to the page of `reportReturn`. It must be invisible until its scripts have run.
 * @param {Page} page
 * @param {{ steps: number, isEmpty: boolean }} expected
 */
async function assertReturns(page, { steps, isEmpty }) {
  await page.evaluate((delta) => history.go(delta), -steps);
  await page.waitForFunction(() => document.cookie !== "", undefined, { polling: 100 });
  const reports = (await page.context().cookies()).map(({ value }) => decodeURIComponent(value));
  assert.deepEqual(reports, [JSON.stringify({ persisted: true, wasVisible: false, isEmpty })]);
}

/**
 * Opens the present page in a tab that begins with a copy of `sessionStorage`, as a duplicated tab does.
 * @param {Page} page
 */
async function duplicate(page) {
  const [copy] = await Promise.all([
    page.context().waitForEvent("page"),
    page.evaluate(() => void open(location.href)),
  ]);
  await copy.getByText(SECRET).waitFor();
  return copy;
}

describe("logout", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  before(async () => {
    cluster = await startCluster({ users: { alice: ["read-write /app/"], bob: ["read-write /*"] } });
    await cluster.putAll([["/secret", SECRET]]);
  });
  after(() => cluster.stop());

  /** @type {(user: string, story: (page: Page) => Promise<void>) => Promise<void>} */
  const visitAs = (user, story) =>
    visit(cluster, FIRST, async (page) => {
      page.on("dialog", (question) => question.accept());
      await logIn(page, user);
      await page.getByText(SECRET).waitFor();
      await story(page);
    });
  const endSessionsOfBob = () => cluster.call("auth/set-password", { name: "bob", password: PASSWORD });

  /** @type {[name: string, steps: number, onSecondPage: (page: Page) => Promise<unknown>, outcome: string][]} */
  const cases = [
    ["a logout", 2, logOut, "This cluster has access control."],
    ["a logout and another login", 2, (page) => logOut(page).then(() => logIn(page, "alice")), "You may not read"],
    [
      "an ended session and another login",
      1,
      (page) => endSessionsOfBob().then(() => logIn(page, "alice")),
      "You may not read",
    ],
  ];
  for (const [name, steps, onSecondPage, outcome] of cases) {
    it(`empties a cached page after ${name}`, () =>
      visitAs("bob", async (page) => {
        const former = await page.evaluate(() => sessionStorage.getItem("quorate-token"));
        await beginDraft(page);
        await button(page, "Cancel").click();
        await page.getByRole("dialog", { name: "Discard your edit?" }).waitFor();
        await reportReturn(page);
        await page.goto(`${cluster.url}/ui/locks`);
        await button(page, "Log out").waitFor();
        await onSecondPage(page);
        if (name.includes("login")) await page.locator(".who", { hasText: "alice" }).waitFor();

        const sent = new Set();
        page.on("request", (request) => sent.add(request.headers().token));
        await assertReturns(page, { steps, isEmpty: true });
        await page.getByText(outcome).waitFor();
        await assertKeepsNothing(page);
        assert.ok(former && sent.size > 0 && !sent.has(former));
      }));
  }

  it("asks about a draft, and empties the page of the logout itself", () =>
    visitAs("root", async (page) => {
      await beginDraft(page);
      await button(page, "Log out").click();
      await button(page, "Keep editing").click();
      assert.equal(await editor(page).inputValue(), DRAFT);

      await reportReturn(page);
      await button(page, "Log out").click();
      await button(page, "Discard").click();
      await loginDialog(page).waitFor();
      await assertReturns(page, { steps: 1, isEmpty: true });
      await loginDialog(page).waitFor();
      await assertKeepsNothing(page);
    }));

  it("keeps a cached page and its draft while the login lasts", () =>
    visitAs("root", async (page) => {
      await beginDraft(page);
      await reportReturn(page);
      await page.goto(`${cluster.url}/ui/locks`);
      await assertReturns(page, { steps: 1, isEmpty: false });
      assert.equal(await editor(page).inputValue(), DRAFT);
      assert.ok(await page.evaluate(() => document.body.checkVisibility({ opacityProperty: true })));
    }));

  it("holds where the browser forbids storage", () =>
    visit(cluster, "/ui/logo.svg", async (page) => {
      await page.addInitScript(() => {
        const get = () => {
          throw new DOMException("forbidden", "SecurityError");
        };
        for (const area of ["sessionStorage", "localStorage"]) Object.defineProperty(window, area, { get });
      });
      await page.goto(cluster.url + FIRST);
      await logIn(page, "root");
      await page.getByText(SECRET).waitFor();
      await reportReturn(page);
      await page.goto(`${cluster.url}/ui/locks`);
      await logIn(page, "root");
      await logOut(page);
      await assertReturns(page, { steps: 2, isEmpty: true });
      await loginDialog(page).waitFor();
      await assertKeepsNothing(page);
    }));

  it("reaches each copy of the tab, but no tab with a login of its own", () =>
    visitAs("root", async (page) => {
      const [editing, away] = [await duplicate(page), await duplicate(page)];
      await beginDraft(editing);
      // No script of the console runs in this tab during the logout.
      await away.goto(`${cluster.url}/ui/logo.svg`);
      const separate = await page.context().newPage();
      await separate.goto(cluster.url + FIRST);
      await logIn(separate, "root");
      await separate.getByText(SECRET).waitFor();

      await logOut(page);
      await away.goto(cluster.url + FIRST);
      for (const copy of [editing, away]) {
        await loginDialog(copy).waitFor();
        await assertKeepsNothing(copy);
        assert.equal(await copy.evaluate(() => sessionStorage.length), 0);
      }
      await separate.reload();
      await separate.getByText(SECRET).waitFor();
    }));

  it("keeps the draft of a copy when the session only ends", () =>
    visitAs("bob", async (page) => {
      const copy = await duplicate(page);
      await beginDraft(copy);
      await endSessionsOfBob();
      for (const tab of [page, copy]) {
        await logIn(tab, "bob");
        await loginDialog(tab).waitFor({ state: "detached" });
      }
      assert.equal(await editor(copy).inputValue(), DRAFT);
    }));

  it("is possible without a quorum, and a later user sees nothing of that time", () =>
    visitAs("bob", async (page) => {
      const json = { error: "no quorum", kind: "no_quorum", happened: "no" };
      await page.route("**/v1/auth/status", (route) => route.fulfill({ status: 503, json }));
      await page.reload();
      await beginDraft(page);
      await button(page, "Log out").waitFor();
      await endSessionsOfBob();
      await page.unroute("**/v1/auth/status");
      await logIn(page, "alice");
      await page.getByText("You may not read").waitFor();
      await assertKeepsNothing(page);
    }));
});
