// Finds the address at which other programs reach this one: the local end of its route to the cluster.

import { createSocket } from "node:dgram";
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { isIPv6 } from "node:net";

import type { Connection } from "./connection.js";
import type { Signal } from "./signal.js";
import { within } from "./time.js";

/** A resolver that is down takes 5 s or more, which would use up the time of the registration. */
const LOOKUP_MS = 2000;

/**
 * A program beside a member may reach it over loopback, while its callers are on other machines. The route to the
 * address that the member announces then decides. The connection must be prepared.
 */
export async function ownAddress({ localAddress, announced }: Connection, signal: Signal): Promise<string> {
  if (!isLoopback(localAddress) || announced === "") return localAddress;
  const routed = await routeTo(announced, signal).catch(() => localAddress);
  signal.throwIfAborted();
  return isLoopback(routed) ? localAddress : routed;
}

/** Whether the host has lost an address, as after a new lease of DHCP. Other failures say nothing about that. */
export async function isGone(address: string): Promise<boolean> {
  const socket = createSocket(isIPv6(address) ? "udp6" : "udp4");
  try {
    // Without `exclusive`, a worker of `node:cluster` would ask its primary to bind.
    await once(socket.bind({ address, port: 0, exclusive: true }), "listening");
    return false;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "EADDRNOTAVAIL";
  } finally {
    socket.close();
  }
}

/** Connecting a UDP socket sends nothing. */
async function routeTo(authority: string, signal: Signal): Promise<string> {
  const { hostname, port } = new URL(`tcp://${authority}`);
  const { address, family } = await within(lookup(hostname.replace(/^\[|\]$/g, "")), [signal], LOOKUP_MS);
  const socket = createSocket(family === 6 ? "udp6" : "udp4");
  try {
    socket.connect(Number(port), address);
    await once(socket, "connect");
    return socket.address().address;
  } finally {
    socket.close();
  }
}

export function isLoopback(address: string): boolean {
  return /^(::1$|(::ffff:)?127\.)/i.test(address);
}
