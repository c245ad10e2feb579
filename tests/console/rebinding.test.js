// A stranger's page points its own name at a member on loopback (DNS rebinding). The member has default settings.

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";

import { eventually, FOREIGN_NAME, freePorts, HOST, startCluster, visit } from "./harness.js";

const SECRET = "the-password";
/** Consul's API sends values in base64. */
const SECRETS = new RegExp(`${SECRET}|${btoa(SECRET)}`);

/**
 * Reads as a script of the origin `url`. Any answer of the member serves as its page.
 * @param {string} url
 * @param {string[]} paths
 */
function readAt(url, paths) {
  return visit({ url, otherPaths: paths }, "/v1/nothing", async (page) => {
    return page.evaluate(async (all) => {
      const answers = await Promise.all(all.map((path) => fetch(path)));
      return Promise.all(answers.map(async (answer) => ({ status: answer.status, text: await answer.text() })));
    }, paths);
  });
}

describe("a page at a foreign name", () => {
  /** @type {import("./harness.js").Cluster} */
  let cluster;
  let [consulUrl, eurekaUrl] = ["", ""];
  before(async () => {
    const [consul, eureka] = (await freePorts(2)).map((port) => `${HOST}:${port}`);
    [consulUrl, eurekaUrl] = [`http://${consul}`, `http://${eureka}`];
    cluster = await startCluster({ args: ["--consul-listen", consul, "--eureka-listen", eureka] });
    await eventually(async () => (await fetch(`${consulUrl}/v1/kv/secret`, { method: "PUT", body: SECRET })).ok);
    await cluster.putAll([["/secret", SECRET]]);
    const host = { hostName: "db.test", ipAddr: "192.0.2.1", dataCenterInfo: { name: "MyOwn" } };
    const body = JSON.stringify({ instance: { instanceId: SECRET, app: "DB", status: "UP", ...host } });
    const request = { method: "POST", headers: { "content-type": "application/json" }, body };
    await eventually(async () => (await fetch(`${eurekaUrl}/eureka/apps/DB`, request)).ok);
    await eventually(async () => SECRETS.test(await (await fetch(`${eurekaUrl}/eureka/apps`)).text()));
  });
  after(() => cluster.stop());

  /** @type {[string, () => string, string[]][]} */
  const ports = [
    ["the client port", () => cluster.url, ["/v1/keys/secret", "/v1/keys/?recursive=true"]],
    ["Consul's port", () => consulUrl, ["/v1/kv/secret?raw", "/v1/kv/?recurse"]],
    ["Eureka's port", () => eurekaUrl, ["/eureka/apps", "/eureka/apps/DB"]],
  ];
  for (const [port, urlOf, paths] of ports) {
    it(`reads nothing at ${port}`, async () => {
      // The control: the same script gets the secret at the member's address.
      for (const { text } of await readAt(urlOf(), paths)) assert.match(text, SECRETS);
      for (const { status, text } of await readAt(urlOf().replace(HOST, FOREIGN_NAME), paths)) {
        assert.doesNotMatch(text, SECRETS);
        assert.equal(status, 421);
        assert.match(text, /http-hosts/);
      }
    });
  }
});
