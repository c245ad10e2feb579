// An instance that the `consul` command registers is an ordinary one in the console. CONSUL_BIN names that command.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";

import { eventually, freePorts, HOST, startCluster, visit } from "./harness.js";

test("Services shows an instance of Consul's API, and shares its maintenance", async (context) => {
  const address = `${HOST}:${(await freePorts(1))[0]}`;
  const cluster = await startCluster({ args: ["--consul-listen", address] });
  context.after(() => cluster.stop());
  const env = { PATH: process.env.PATH, CONSUL_HTTP_ADDR: address, CHECKPOINT_DISABLE: "1" };
  /** @type {(line: string) => Promise<{ stdout: string }>} */
  const consul = (line) => promisify(execFile)(process.env.CONSUL_BIN || "consul", line.split(" "), { env });

  // A new cluster serves this port only after it has raised its state version.
  await eventually(() =>
    consul("services register -name web -id web-1 -address 10.0.0.7 -port 80 -tag v2 -meta rack=7"),
  );
  await visit(cluster, "/ui/services", async (page) => {
    await page.getByRole("link", { name: "web 1 of 1 healthy" }).click();
    const row = page.getByRole("row").filter({ hasText: "web-1" });
    for (const text of ["10.0.0.7:80", "v2", "rack=7", "Passing"]) await row.getByText(text).waitFor();

    await consul("maint -enable -service web-1 -reason upgrade");
    await row.getByText("upgrade").waitFor();
    assert.match((await consul("maint")).stdout, /web-1/);
    await page.getByRole("button", { name: "End maintenance of web-1" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "End maintenance" }).click();
    await row.getByText("Passing").waitFor();
    assert.equal((await consul("maint")).stdout, "");

    await consul("services deregister -id web-1");
    await row.waitFor({ state: "detached" });
  });
});
