// Registers an HTTP server as an instance of a service, and calls the service by its name.

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

import { connect } from "quorate";

const id = `orders-${process.pid}`;
await using server = createServer((_, response) => response.end(`hello from ${id}`)).listen(0, "127.0.0.1");
await once(server, "listening");
const { address, port } = server.address() as AddressInfo;

// The scope ends in reverse order, so the instance is deregistered before its server stops.
await using q = await connect();
await using me = await q.register({ service: "orders", id, address, port });
me.onState((state) => console.log(`${id} is ${state}`));

using orders = await q.service("orders");
const response = await fetch(`http://${orders.pick().authority}/`, { signal: AbortSignal.timeout(30_000) });
console.log(await response.text());
