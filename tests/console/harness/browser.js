// Drives the console in Chromium. A test fails on a violation of the content security policy, on an uncaught error, and
// on a request to anything but /ui/ and /v1/ of the member.

import assert from "node:assert/strict";
import { existsSync, mkdirSync, readFileSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";

import { HOST, PASSWORD } from "./cluster.js";
import { PATIENCE_MS } from "./wait.js";

// Unlike `import`, `require` finds the packages in NODE_PATH.
const require = createRequire(import.meta.url);
/** @type {typeof import("playwright-core")} */
const { chromium } = require("playwright-core");

/** The name of a stranger's site. The browser resolves it to the members of this run, as after a DNS rebinding. */
export const FOREIGN_NAME = "foreign.test";

const FLAGS = [
  "--disable-quic",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
  "--no-proxy-server",
  `--host-resolver-rules=MAP ${FOREIGN_NAME} ${HOST}, MAP * ~NOTFOUND, EXCLUDE ${HOST}, EXCLUDE 127.0.0.1, EXCLUDE localhost`,
];
/** The policy for files from CONSOLE_DIR. It equals that of a member. */
const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; " +
  "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("playwright-core").BrowserContextOptions} PageOptions */

/** @type {Promise<import("playwright-core").Browser> | undefined} */
let browser;

export async function closeBrowser() {
  const open = browser;
  browser = undefined;
  await (await open)?.close();
}

/**
 * Opens `path` of a member in a new browser profile, runs `story`, and checks the rules above.
 * @template T
 * @param {{url: string, otherPaths?: string[]}} member A member, or a cluster for its first member. A story that is not
 *   about the console may also request `otherPaths`.
 * @param {string} path For example `/ui/locks`.
 * @param {(page: Page, calls: Call[]) => Promise<T>} story `calls` grows with each call of the API that the page makes.
 * @param {PageOptions} [options] For example `viewport`, `colorScheme` or `clientCertificates`.
 */
export async function visit(member, path, story, options = {}) {
  browser ??= chromium.launch({
    executablePath: findChromium(),
    args: FLAGS,
    // Users have this cache, so the tests need it too.
    ignoreDefaultArgs: ["--disable-back-forward-cache"],
  });
  const defaults = { viewport: { width: 1280, height: 800 }, locale: "en-US", timezoneId: "UTC" };
  // Chromium cannot be given the CA of a test.
  const context = await (await browser).newContext({ ...defaults, ignoreHTTPSErrors: true, ...options });
  context.setDefaultTimeout(PATIENCE_MS);
  const { problems, calls } = await observe(context, member.url, member.otherPaths ?? []);
  if (process.env.CONSOLE_DIR) await serveFolder(context, member.url, process.env.CONSOLE_DIR);
  const page = await context.newPage();
  try {
    await page.goto(member.url + path);
    const result = await story(page, calls);
    assert.deepEqual(problems, []);
    return result;
  } catch (error) {
    console.error([...problems, await saveFailure(page)].join("\n"));
    throw error;
  } finally {
    await context.close();
  }
}

/**
 * Lets `handler` answer the next call with this name. This loads the page again, because Chromium can miss a request
 * that an open page makes right after its first route.
 * @param {Page} page
 * @param {string} name The path after `/v1/`.
 * @param {(route: import("playwright-core").Route) => Promise<void>} handler
 */
export async function interceptOnce(page, name, handler) {
  await page.route(`**/v1/${name}`, handler, { times: 1 });
  await page.reload();
}

/**
 * Fills in the dialog of the login, and sends it.
 * @param {Page} page
 * @param {string} name
 */
export async function logIn(page, name, password = PASSWORD) {
  await page.getByRole("dialog").getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

/**
 * Fails if axe-core finds a serious or critical problem of accessibility.
 * @param {Page} page
 */
export async function assertAccessible(page) {
  if (!(await page.evaluate("'axe' in window"))) {
    await page.evaluate(readFileSync(require.resolve("axe-core/axe.min.js"), "utf8"));
  }
  // `preload` would fetch the style sheets, which the policy allows only for the browser itself.
  /** @type {import("axe-core").AxeResults} */
  const { violations } = await page.evaluate("axe.run({ preload: false, resultTypes: ['violations'] })");
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const found = serious.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`));
  assert.deepEqual(found, []);
}

/**
 * Fails if the page is wider than its window.
 * @param {Page} page
 */
export async function assertFits(page) {
  const excess = await page.evaluate(() => document.documentElement.scrollWidth - window.innerWidth);
  assert.ok(excess <= 0, `the page is ${excess} px wider than the window`);
}

/** @typedef {{name: string, body: any}} Call `name` is the path after `/v1/`. */

/**
 * @param {import("playwright-core").BrowserContext} context
 * @param {string} base The URL of the member. Behind a proxy, it may have a path.
 * @param {string[]} otherPaths
 */
async function observe(context, base, otherPaths) {
  /** @type {string[]} */
  const problems = [];
  /** @type {Call[]} */
  const calls = [];
  context.on("weberror", (event) => problems.push(`uncaught: ${event.error().stack}`));
  context.on("console", (message) => {
    if (/Content.Security.Policy|Trusted ?(Type|HTML|Script)/i.test(message.text())) problems.push(message.text());
  });
  context.on("request", (request) => {
    const url = new URL(request.url());
    const path = url.href.startsWith(base) ? (url.origin + url.pathname).slice(base.length) : "";
    if (!/^\/($|ui$|ui\/|v1\/)/.test(path) && !otherPaths.includes(path)) problems.push(`request to ${url}`);
    else if (path.startsWith("/v1/")) calls.push({ name: path.slice(4), body: request.postDataJSON() });
  });
  await context.addInitScript(() => {
    document.addEventListener("securitypolicyviolation", (event) => {
      console.error(`Content-Security-Policy: ${event.violatedDirective} ${event.blockedURI} ${event.sourceFile}`);
    });
  });
  return { problems, calls };
}

/**
 * @param {import("playwright-core").BrowserContext} context
 * @param {string} origin
 * @param {string} folder
 */
function serveFolder(context, origin, folder) {
  return context.route(`${origin}/ui/**`, (route) => {
    const file = join(folder, route.request().url().slice(`${origin}/ui/`.length).split("?")[0]);
    const path = existsSync(file) && statSync(file).isFile() ? file : join(folder, "index.html");
    return route.fulfill({ path, headers: { "content-security-policy": POLICY } });
  });
}

/** @param {Page} page */
async function saveFailure(page) {
  const folder = join(process.env.OUT ?? tmpdir(), "failures");
  const path = join(folder, `${Date.now()}.png`);
  mkdirSync(folder, { recursive: true });
  return page.screenshot({ path, timeout: 5000 }).then(
    () => `the page at the failure: ${path}`,
    () => "the page has no picture",
  );
}

function findChromium() {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const candidates = ["chromium", "chromium-browser"].flatMap((name) => folders.map((folder) => join(folder, name)));
  const found = process.env.CHROMIUM || candidates.find((path) => existsSync(path));
  if (!found) throw new Error("Chromium is missing; put chromium on the PATH, or set CHROMIUM");
  return found;
}
