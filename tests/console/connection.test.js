// The page without its member or without a quorum, and pages of other sites.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, describe, it } from "node:test";

import { assertAccessible, eventually, startCluster, visit } from "./harness.js";

describe("connection", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  // With two members, the loss of one is the loss of the quorum.
  before(async () => (cluster = await startCluster({ size: 2 })));
  after(() => cluster.stop());

  it("refuses a frame and requests of another site", async (test) => {
    const site = createServer((_, response) => response.setHeader("content-type", "text/html").end("<p>Another site"));
    await once(site.listen(0, "127.0.0.1"), "listening");
    test.after(() => site.close());
    const { port } = /** @type {import("node:net").AddressInfo} */ (site.address());
    await visit(cluster, "/ui/nowhere", async (own) => {
      await own.getByText("The console has no such page").waitFor();
      // `visit` forbids other origins, so the site gets its own profile.
      const page = await own.context().browser()?.newPage();
      assert.ok(page);
      test.after(() => page.close());
      await page.goto(`http://127.0.0.1:${port}/`);
      const refusal = page.waitForEvent("console", (message) => message.text().includes("frame-ancestors"));
      await page.evaluate(
        (src) => document.body.append(Object.assign(document.createElement("iframe"), { src })),
        `${cluster.url}/ui/`,
      );
      await refusal;

      const outcomes = await page.evaluate(async (url) => {
        const body = JSON.stringify({ key: "/foreign", value: "1" });
        const blind = await fetch(`${url}/v1/kv/put`, {
          method: "POST",
          mode: "no-cors",
          credentials: "include",
          body,
        });
        return [
          blind.type,
          await fetch(`${url}/v1/keys/`).then(
            () => "read",
            () => "refused",
          ),
        ];
      }, cluster.url);
      assert.deepEqual(outcomes, ["opaque", "refused"]);
      assert.equal((await cluster.call("kv/get", { key: "/foreign" })).kv, undefined);
    });
  });

  it("shows the reason when a proxy or the member refuses the page", () =>
    visit(cluster, "/ui/keys", async (page) => {
      await page.route("**/v1/admin/status", (route) => route.fulfill({ status: 403, body: "not from this network" }));
      await page.getByText("The member refuses this page. Not from this network.").waitFor();
    }));

  it("says when a view keeps failing although the member answers", () =>
    visit(cluster, "/ui/", async (page) => {
      const json = { error: "too many requests", kind: "overloaded", happened: "no" };
      await page.route("**/v1/lock/list", (route) => route.fulfill({ status: 429, json }));
      await page.getByRole("link", { name: "Locks" }).click();
      await page.getByText("Too many requests").waitFor();
      await page.unroute("**/v1/lock/list");
      await page.getByText("Too many requests").waitFor({ state: "detached" });
      await page.getByText("No locks are held").waitFor();
    }));

  it("says when the quorum or the member is lost, keeps an edit, and recovers", async () => {
    await cluster.putAll([
      ["/a", "one"],
      ["/b", "two"],
    ]);
    const [own, other] = cluster.members;
    await visit(own, "/ui/keys?key=/a", async (page) => {
      const value = page.getByRole("group", { name: "Value" });
      await value.getByText("one").waitFor();
      await other.kill();
      await page.getByText("This member has no quorum.").waitFor();
      await page.getByRole("treeitem", { name: "b" }).click();
      await value.getByText("two").waitFor();
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByRole("textbox", { name: "Value" }).fill("edited");

      await own.kill();
      await page.getByText("The member does not answer.").waitFor();
      await page.getByRole("button", { name: "Save" }).click();
      await assertAccessible(page);
      await page.getByText("The change may have happened.").waitFor();

      await Promise.all([own.start(), other.start()]);
      await eventually(() => cluster.call("kv/put", { key: "/c", value: "three" }));
      await page.getByRole("treeitem", { name: "c" }).waitFor();
      await page.locator(".banner").waitFor({ state: "detached" });
      await page.getByRole("button", { name: "Save" }).click();
      await value.getByText("edited").waitFor();
    });
  });
});
