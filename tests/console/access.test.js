// The login, and what a user with narrow rights sees. The member uses TLS.

import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";

import { assertAccessible, eventually, logIn, PASSWORD, startCluster, visit } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */

/** @type {(page: Page, names: string[]) => Promise<void>} */
const assertTree = (page, names) =>
  eventually(async () => assert.deepEqual(await page.getByRole("treeitem").allInnerTexts(), names));

describe("access", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  before(async () => {
    const users = { alice: ["read-write /app/", "read /shared/motd", "read /teams/a/*"], bob: ["read-write /app/"] };
    cluster = await startCluster({ tls: true, users });
    const keys = ["/app/url", "/secret/url", "/shared/motd", "/shared/other", "/teams/a/url"];
    await cluster.putAll(keys.map((key) => [key, `value of ${key}`]));
  });
  after(() => cluster.stop());

  it("shows a user with narrow rights what that user may read", () =>
    visit(cluster, "/ui/keys", async (page) => {
      await logIn(page, "alice", "wrong");
      await page.getByRole("dialog").getByRole("alert").waitFor();
      await assertAccessible(page);
      await logIn(page, "alice");
      await assertTree(page, ["/app", "/teams/a"]);
      await page.getByRole("treeitem", { name: "/teams/a" }).click();
      await page.getByRole("table", { name: "Children" }).getByText("url").waitFor();

      await page.getByRole("button", { name: "List" }).click();
      const listed = page.getByRole("list", { name: "Keys" }).getByRole("link");
      await eventually(async () =>
        assert.deepEqual(await listed.allInnerTexts(), ["/app/url", "/shared/motd", "/teams/a/url"]),
      );
      await listed.nth(1).click();
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByRole("textbox", { name: "Value" }).fill("mine");
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByRole("alert").filter({ hasText: /write/ }).waitFor();

      await page.goto(`${cluster.url}/ui/keys?key=/secret/url`);
      await page.getByText("You may not read this key").waitFor();
      // The browser would send a cookie with the requests of other sites.
      assert.deepEqual(await page.context().cookies(), []);
      await page.getByRole("button", { name: "Log out" }).click();
      await page.getByRole("dialog", { name: "Log in" }).waitFor();
      assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0);
    }));

  it("keeps an edit when the session ends, but not for another user", () =>
    visit(cluster, "/ui/keys?key=/app/url", async (page) => {
      const endSession = async () => {
        await cluster.call("auth/set-password", { name: "bob", password: PASSWORD });
        await page.getByText("Your session has ended").waitFor();
      };
      await logIn(page, "bob");
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByRole("textbox", { name: "Value" }).fill("edited");
      await endSession();
      await logIn(page, "bob");
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByRole("button", { name: "Edit" }).click();
      assert.equal((await cluster.call("kv/get", { key: "/app/url" })).kv.value, "edited");

      await endSession();
      await logIn(page, "root");
      await page.getByRole("treeitem", { name: "secret" }).waitFor();
      assert.equal(await page.locator("textarea").count(), 0);
    }));

  it("accepts an API token, until it expires", () =>
    visit(cluster, "/ui/keys", async (page) => {
      const useToken = async (/** @type {string} */ text) => {
        await page.getByRole("button", { name: "API token" }).click();
        await page.getByLabel("Token").fill(text);
        await page.keyboard.press("Enter");
      };
      await useToken((await cluster.call("auth/token-create", { role: "bob", ttl_ms: 1 })).token);
      await page.getByText("The token is not valid").waitFor();
      const { id, token } = await cluster.call("auth/token-create", { role: "bob" });
      await useToken(` ${token} `);
      await assertTree(page, ["/app"]);
      await cluster.call("auth/token-revoke", { token_id: id });
      await page.getByText("Your session has ended").waitFor();
    }));

  it("accepts a JWT of 8 KiB, names its subject in the history, and shows issuers only to root", async () => {
    const { publicKey, privateKey } = generateKeyPairSync("ed25519");
    const keys = JSON.stringify(publicKey.export({ format: "jwk" }));
    const issuer = { name: "ci", source: "file", url: "https://ci.example", audience: "quorate", keys };
    await cluster.call("auth/issuer-add", issuer);
    await cluster.call("auth/issuer-bind", { issuer: "ci", claims: [{ name: "sub", value: "job-*" }], user: "bob" });
    const exp = Math.floor(Date.now() / 1000) + 3600;
    const claims = { iss: issuer.url, aud: "quorate", sub: "job-7", exp, padding: "x".repeat(5950) };
    const signed = [{ alg: "EdDSA" }, claims]
      .map((it) => Buffer.from(JSON.stringify(it)).toString("base64url"))
      .join(".");
    const jwt = `${signed}.${sign(null, Buffer.from(signed), privateKey).toString("base64url")}`;
    assert.ok(jwt.length > 8100 && jwt.length <= 8192, `${jwt.length} bytes`);

    await visit(cluster, "/ui/keys?key=/app/url", async (page) => {
      await page.getByRole("button", { name: "API token" }).click();
      await page.getByLabel("Token").fill(jwt);
      await page.keyboard.press("Enter");
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByRole("textbox", { name: "Value" }).fill("by a job");
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByText("bob (job-7) at").first().waitFor();
      await page.goto(`${cluster.url}/ui/users`);
      await page.getByText("You see your own account").waitFor();
      assert.equal(await page.getByRole("table", { name: "Issuers of JWTs" }).count(), 0);

      await page.getByRole("button", { name: "Log out" }).click();
      await logIn(page, "root");
      await page.getByRole("link", { name: "Users" }).click();
      await page
        .getByRole("table", { name: "Issuers of JWTs" })
        .getByText(/^1 key, changed /)
        .waitFor();
      await page.getByRole("table", { name: "Bindings" }).getByText("sub=job-*").waitFor();
      await assertAccessible(page);
    });
  });

  it("needs no login with a client certificate", async () => {
    await cluster.cli(["cert", "client", "bob"]);
    const [certPath, keyPath] = ["crt", "key"].map((kind) => join(cluster.directory, `certs/bob/client.${kind}`));
    const clientCertificates = [{ origin: cluster.url, certPath, keyPath }];
    const story = async (/** @type {Page} */ page) => {
      await assertTree(page, ["/app", "url"]);
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByRole("textbox", { name: "Value" }).fill("by a certificate");
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByText("Saved.").waitFor();
      assert.equal(await page.getByRole("button", { name: "Log out" }).count(), 0);
    };
    await visit(cluster, "/ui/keys?key=/app/url", story, { clientCertificates });
    assert.equal((await cluster.call("kv/get", { key: "/app/url" })).kv.value, "by a certificate");
  });
});
