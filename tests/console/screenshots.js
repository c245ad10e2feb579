// Renews the pictures of the console in the given folder, from the scene of `quorate demo --keep`.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";

import { closeBrowser, visit } from "./harness/browser.js";
import { ENVIRONMENT, PROGRAM } from "./harness/cluster.js";

/** The graphs need this long to fill their shortest time axis. */
const GRAPH_MS = 33_000;

const folder = process.argv[2];
mkdirSync(folder, { recursive: true });
const demo = spawn(PROGRAM, ["demo", "--keep", "-o", "json"], {
  env: ENVIRONMENT,
  stdio: ["ignore", "pipe", "inherit"],
});
const ended = once(demo, "exit");
try {
  const member = { url: await consoleOrigin() };
  /** @type {(name: string, path: string, height: number, prepare: (page: import("playwright-core").Page) => Promise<unknown>, colorScheme?: "dark") => Promise<void>} */
  const shoot = (name, path, height, prepare, colorScheme) =>
    visit(
      member,
      path,
      async (page) => {
        await prepare(page);
        await page.screenshot({ path: join(folder, `console-${name}.png`) });
      },
      { viewport: { width: 1280, height }, colorScheme },
    );

  await shoot("services", "/ui/services?name=orders", 460, (page) =>
    page
      .getByText(/^(Warning|Critical)$/)
      .first()
      .waitFor(),
  );
  await addHost(member.url);
  await shoot("hosts", "/ui/hosts?name=web-7", 640, (page) => page.getByText("Alive").waitFor());
  await shoot("locks", "/ui/locks", 400, (page) => page.getByText("waiting").first().waitFor());
  await shoot("keys", "/ui/keys?key=/config/features/checkout", 680, (page) =>
    page.getByText("History").first().waitFor(),
  );
  await shoot("dark", "/ui/leases", 530, (page) => page.getByRole("table").waitFor(), "dark");
  await shoot("load", "/ui/load", 900, (page) => page.getByRole("table", { name: "Callers" }).waitFor());
  await shoot("cluster", "/ui/", 734, (page) => page.waitForTimeout(GRAPH_MS));
} finally {
  await closeBrowser();
  demo.kill("SIGINT");
  await ended;
}

/**
 * The demo has no agent, so this sends what an agent would send.
 * @param {string} url
 */
async function addHost(url) {
  /** @type {(path: string, body: object) => Promise<unknown>} */
  const put = (path, body) => fetch(url + path, { method: "PUT", body: JSON.stringify(body) });
  const node = { Node: "web-7", Address: "10.0.0.7", NodeMeta: { rack: "7" } };
  for (const [Service, Port, Status, Output] of [
    ["shop", 8080, "passing", "200 OK"],
    ["search", 9200, "critical", "connection refused"],
  ]) {
    const Checks = [
      { Name: "Free disk", Status: "passing", Output: "61 % free" },
      { Name: `Port ${Port}`, ServiceID: Service, Status, Output },
    ];
    await put("/consul/v1/catalog/register", { ...node, Service: { Service, Port, Tags: ["v2"] }, Checks });
  }
  await put("/v1/keys/services/@hosts/web-7/alive?ttl=1m", {});
}

async function consoleOrigin() {
  for await (const line of createInterface({ input: demo.stdout })) {
    const { kind, url } = JSON.parse(line);
    if (kind !== "console") continue;
    demo.stdout.resume();
    return new URL(url).origin;
  }
  throw new Error("the demo has ended without the address of its console");
}
