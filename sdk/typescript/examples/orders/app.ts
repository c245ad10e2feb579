// An HTTP service on PostgreSQL. Its instance follows the database, and its sealed password changes without a restart.
//
// The driver reads PGHOST, PGPORT and PGDATABASE. The account is in /config/SERVICE, as db-user and db-password.

import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import pg from "pg";
import { connect } from "quorate";
import { ServiceDispatcher } from "quorate/undici";
import { request } from "undici";
import { z } from "zod";

const { SERVICE = "orders", PORT = "8080", ADDRESS } = process.env;
const Account = z.object({ dbUser: z.string(), dbPassword: z.string() });
/** Without a limit, a query to a silent database would hang for minutes, and delay the next health check as long. */
const DATABASE_MS = 4000;
const RETRY_MS = 1000;
/** At shutdown, running requests get this long to finish. */
const GRACE_MS = 10_000;

const stopped = Promise.race([once(process, "SIGTERM"), once(process, "SIGINT")]);
const q = await connect();
const settings = await q.config(`/config/${SERVICE}`, Account);
const dispatcher = new ServiceDispatcher([await q.service(SERVICE)]);
let account = settings.value;
let pool = openPool(account);

function openPool({ dbUser: user, dbPassword: password }: z.infer<typeof Account>): pg.Pool {
  // A silent database never closes its connections, so idle ones must not keep the process alive.
  const limits = { connectionTimeoutMillis: DATABASE_MS, query_timeout: DATABASE_MS, allowExitOnIdle: true };
  const opened = new pg.Pool({ user, password, ...limits });
  // Without a listener, an idle connection that breaks would end the process.
  return opened.on("error", (error) => console.error(`a connection to the database has ended: ${error.message}`));
}

/** `end` waits for running queries, but drops those that still wait for a connection. */
async function closePool(old: pg.Pool): Promise<void> {
  while (old.waitingCount > 0) await sleep(100);
  await old.end();
}

/** The old pool stays until the new account works. A stored account is tried again, because the database may be down. */
async function followAccount(): Promise<void> {
  while (server.listening && !isDeepStrictEqual(account, settings.value)) {
    const [wanted, next] = [settings.value, openPool(settings.value)];
    try {
      await next.query("SELECT 1");
      void closePool(pool);
      [account, pool] = [wanted, next];
    } catch (error) {
      void closePool(next);
      // The driver's messages name the user, but never the password.
      const reason = `cannot connect to the database: ${String(error)}`;
      console.error(reason);
      if (settings.isCandidate && isDeepStrictEqual(wanted, settings.value)) settings.refuse(reason);
      else await sleep(RETRY_MS);
    }
  }
}

async function statusOf({ method, url = "" }: IncomingMessage): Promise<number> {
  const [, route, id] = /^\/(orders|relay)\/(\d+)$/.exec(url) ?? [];
  if (method !== "POST" || id === undefined) return 404;
  try {
    if (route === "orders") {
      await pool.query("INSERT INTO orders (id) VALUES ($1)", [id]);
      return 200;
    }
    const answer = await request(`http://${SERVICE}/orders/${id}`, { method, dispatcher, headersTimeout: 20_000 });
    await answer.body.dump();
    return answer.statusCode;
  } catch (error) {
    console.error(`POST ${url} has failed: ${String(error)}`);
    return route === "orders" ? 500 : 502;
  }
}

const server = createServer((incoming, response) => {
  void statusOf(incoming).then((status) => {
    // A caller that keeps using its connection would otherwise hold the closing server open.
    response.writeHead(status, server.listening ? {} : { connection: "close" }).end();
  });
});
await once(server.listen(Number(PORT), ADDRESS), "listening");
let following = Promise.resolve();
// A rollout waits for the promise of this listener.
settings.onChange(() => (following = followAccount()));

const instance = { service: SERVICE, id: `${ADDRESS ?? hostname()}-${PORT}`, address: ADDRESS, port: Number(PORT) };
const me = await q.register(instance, {
  background: true,
  async health() {
    await pool.query("SELECT 1");
  },
});

await stopped;
// The server still answers while its callers learn of the removal. In an outage, the instance ends with its TTL.
await me.close().catch(console.error);
setTimeout(() => server.closeAllConnections(), GRACE_MS).unref();
await once(server.close(), "close");
await Promise.all([dispatcher.destroy(), q.close(), following]);
await closePool(pool);
