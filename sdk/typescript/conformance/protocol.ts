// The requests and handles of the adapter.

import type { Client, Compare, Health, LockOptions, Operation, WatchOptions } from "quorate";

export interface WireOperation {
  op: Operation["op"];
  key: string;
  value?: string;
}

/** The fields of all requests. Each `op` has only some of them. */
export interface Request {
  id: number;
  op: string;
  key: string;
  value: string;
  name: string;
  path: string;
  prefix: string;
  handle: number;
  call: number;
  count: number;
  service: string;
  instance: string;
  address?: string;
  port: number;
  health?: Health | "throw" | "hang";
  health_interval_ms?: number;
  health_timeout_ms?: number;
  drain_ms?: number;
  checks?: { http?: string; tcp?: string; grpc?: string; ttl_ms?: number; interval_ms?: number; failures?: number }[];
  timeout_ms?: number;
  ttl_ms?: number;
  wait_ms?: number;
  lease?: number;
  guard?: number;
  repeat?: number;
  expect?: string;
  subtree?: boolean;
  compares?: {
    key: string;
    target: "value" | "version" | "create_revision" | "mod_revision";
    relation: Compare["relation"];
    operand: string;
  }[];
  then?: WireOperation[];
  otherwise?: WireOperation[];
  mode?: LockOptions["mode"];
  permits?: number;
  scope?: WatchOptions["scope"];
  start_revision?: string;
  min_revision?: string;
  unread?: boolean;
  tags?: string[];
  zone?: string;
  prefer_zone?: string;
  weight?: number;
  shutdown_wait_ms?: number;
  background?: boolean;
  lock_delay_ms?: number;
  owner?: string;
  reader?: string;
  reentrant?: boolean;
  method: string;
  body?: string;
  slot: string;
  period_ms: number;
  record?: "before" | "after";
  fail?: boolean;
  steered?: boolean;
  fenced?: boolean;
  hide?: boolean;
  traced?: boolean;
  traceparent?: string;
}

export type Fields = Record<string, unknown>;
export type Emit = (event: string, fields?: Fields) => void;

export interface Handle {
  value: unknown;
  close(): unknown;
  /** Starts the events, after the answer with the handle is written. */
  follow?(emit: Emit): unknown;
  closing?: boolean;
  /** The last event of the handle was written. */
  ended?: boolean;
}

export type Ops = Record<string, (request: Request) => Promise<Fields> | Fields>;

export const handles = new Map<number, Handle>();
let lastHandle = 0;
export const session: { client?: Client } = {};

export const unhex = (text = ""): Uint8Array => Buffer.from(text, "hex");

export function q(): Client {
  if (!session.client) throw new Error("the adapter is not connected");
  return session.client;
}

export function valueOf(handle: number): unknown {
  if (!handles.has(handle)) throw new Error(`there is no handle ${handle}`);
  return handles.get(handle)?.value;
}

export function open(handle: Handle, fields: Fields = {}): Fields {
  handles.set(++lastHandle, handle);
  return { handle: lastHandle, ...fields };
}
