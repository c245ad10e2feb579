// An Express application with typed configuration, a health function, calls by service name, and a periodic job.

const events = require("node:events");

const express = require("express");
const { connect } = require("quorate");
const { ServiceDispatcher } = require("quorate/undici");
const { setGlobalDispatcher } = require("undici");
const { z } = require("zod");

const { SERVICE = "greeter", UPSTREAM = SERVICE, ADDRESS = "127.0.0.1", PORT = "8080" } = process.env;
const Settings = z.object({ greeting: z.string().default("hello"), repeat: z.int().default(1) });
/** At shutdown, running requests get this long to finish. */
const GRACE_MS = 10_000;

async function main() {
  // With QUORATE_CACHE_DIR, these calls also succeed while the cluster is down.
  const q = await connect();
  const [settings, upstream] = await Promise.all([q.config("/config/greeter", Settings), q.service(UPSTREAM)]);
  const dispatcher = new ServiceDispatcher([upstream]);
  setGlobalDispatcher(dispatcher);

  const app = express();
  app.get("/hello", (_, response) => response.json({ service: SERVICE, ...settings.value }));
  app.get("/relay", async (_, response) => {
    try {
      const answer = await fetch(`http://${UPSTREAM}/hello`, { signal: AbortSignal.timeout(20_000) });
      const body = await answer.text();
      response.status(answer.status).type("json").send(body);
    } catch (error) {
      console.error(error);
      response.status(502).json({ error: `${UPSTREAM} does not answer` });
    }
  });
  const server = app.listen(Number(PORT), ADDRESS);
  await events.once(server, "listening");

  const instance = { service: SERVICE, id: `${ADDRESS}-${PORT}`, address: ADDRESS, port: Number(PORT) };
  // A real application asks its database here, as in `async () => { await pool.query("select 1"); }`.
  const me = await q.register(instance, { background: true, health: () => server.listening });
  q.every("jobs/tick", 1000, async (guard, slot) => {
    console.log(`tick ${String(slot)}`);
    await guard.put("/jobs/last-tick", String(slot));
  });

  await Promise.race([events.once(process, "SIGTERM"), events.once(process, "SIGINT")]);
  // The server still answers while its callers learn of the removal. In an outage, the instance ends with its TTL.
  await me.close().catch(() => undefined);
  // A caller that keeps using its connection would otherwise hold the server open.
  server.prependListener("request", (_, response) => response.setHeader("connection", "close"));
  setTimeout(() => server.closeAllConnections(), GRACE_MS).unref();
  await events.once(server.close(), "close");
  await Promise.all([dispatcher.destroy(), q.close()]);
}

main().catch((/** @type {unknown} */ error) => {
  console.error(error);
  process.exit(1);
});
