// The console behind Debian's nginx: with the block of the manual, and with the usual mistakes.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";

import { eventually, FOREIGN_NAME, freePorts, HOST, logIn, startCluster, visit } from "./harness.js";

const MANUAL = readFileSync(new URL("../../docs/use/console.md", import.meta.url), "utf8");
const BLOCK = MANUAL.split("```nginx")[1].split("```")[0];
/** The proxy and the cluster each have a user of this name, with different passwords. */
const httpCredentials = { username: "alice", password: "of the proxy" };
const users = { alice: ["read-write /app/"] };

describe("nginx", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  before(async () => (cluster = await startCluster({ users })));
  after(() => cluster.stop());

  /**
   * Starts nginx with the block of the manual, in which `from` is replaced. It ends with the cluster.
   * @param {string | RegExp} from
   */
  async function proxy(from = "", to = "", member = cluster) {
    const [port] = await freePorts(1);
    const file = (/** @type {string} */ name) => join(cluster.directory, `${port}.${name}`);
    let block = BLOCK;
    /** @type {[string | RegExp, string][]} */
    const changes = [
      [from, to],
      ["listen 8080", `listen ${HOST}:${port}`],
      ["http://127.0.0.1:2379", member.url],
      ["/etc/nginx/quorate.htpasswd", file("users")],
    ];
    for (const [old, text] of changes) {
      assert.ok(block.split(old).length > 1, `the manual lacks ${old}`);
      block = block.replace(old, () => text);
    }
    const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path ${file(it)};`);
    const main = `daemon off; master_process off; pid ${file("pid")}; events {}`;
    writeFileSync(file("users"), `${httpCredentials.username}:{PLAIN}${httpCredentials.password}\n`);
    writeFileSync(file("conf"), `${main} http { access_log off; ${folders.join(" ")} ${block} }`);
    cluster.background(["-p", cluster.directory, "-e", "stderr", "-c", file("conf")], "/usr/sbin/nginx");
    const url = `http://${HOST}:${port}/quorate`;
    await eventually(async () => (await fetch(`${url}/ui/`, { method: "HEAD" })).status === 401);
    return { url };
  }

  /** @param {import("playwright-core").Page} page */
  async function enter(page) {
    await logIn(page, "alice");
    await page.getByRole("button", { name: "Log out" }).waitFor();
  }

  it("serves the console as the manual shows it", async () => {
    await cluster.putAll([["/app/url", "old"]]);
    const nginx = await proxy();
    const story = async (/** @type {import("playwright-core").Page} */ page) => {
      await enter(page);
      await page.getByRole("link", { name: "Keys", exact: true }).click();
      await page.waitForURL(`${nginx.url}/ui/keys`);
      await page.goto(`${nginx.url}/ui/keys/?key=/app/url`);
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByRole("textbox", { name: "Value" }).fill("new");
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByText("Saved.").waitFor();
    };
    await visit(nginx, "/", story, { httpCredentials });
    assert.equal((await cluster.call("kv/get", { key: "/app/url" })).kv.value, "new");
  });

  it("logs in although the proxy passes its own password on", async () =>
    visit(await proxy('proxy_set_header Authorization "";'), "/ui/", enter, { httpCredentials }));

  it("serves the console at a name only if http-hosts has it", async (test) => {
    const byName = (/** @type {{ url: string }} */ { url }) => ({ url: url.replace(HOST, FOREIGN_NAME) });
    const advice = (/** @type {import("playwright-core").Page} */ page) => page.getByText("http-hosts").waitFor();
    await visit(byName(await proxy()), "/ui/", advice, { httpCredentials });

    const listed = await startCluster({ users, args: ["--http-hosts", FOREIGN_NAME] });
    test.after(() => listed.stop());
    await visit(byName(await proxy("", "", listed)), "/ui/", enter, { httpCredentials });
  });

  /** @type {[string, string | RegExp, string, string][]} */
  const mistakes = [
    ["proxy_pass alone", /proxy_(set_header|http_version) .*/g, "", "proxy_set_header Host $http_host;"],
    ["a host without its port", "$http_host", "$host", "proxy_set_header Host $http_host;"],
    ["a path that is not removed", "2379/;", "2379;", "end both location and proxy_pass with a slash"],
    ["no way to the API", "location", "location /quorate/v1/ { return 404; } location", "must pass /quorate/v1/ on"],
  ];
  for (const [mistake, from, to, advice] of mistakes) {
    it(`says what to set after ${mistake}`, async () =>
      visit(await proxy(from, to), "/ui/", (page) => page.getByText(advice).waitFor(), { httpCredentials }));
  }
});
