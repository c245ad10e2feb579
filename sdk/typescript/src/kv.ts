// Reads and writes of keys, directories and transactions. A guard uses the same writes, with a fence.

import type { MessageInitShape } from "@bufbuild/protobuf";

import { bigintOf, bytesOf, choiceOf, millisecondsOf, stringOf, textOf } from "./arguments.js";
import { type Cluster, READ, WRITE } from "./cluster.js";
import { invalid } from "./errors.js";
import * as wire from "./gen/quorate/v1/kv_pb.js";
import type { Lease } from "./lease.js";
import { CALL, checkOptions, WRITE_CALL } from "./options.js";
import { type Bytes, type CallOptions, KeyValue, type WriteOptions } from "./types.js";

/** The options of reads. */
export interface ReadOptions extends CallOptions {
  /** Reads the state at this revision instead of the newest one. */
  revision?: bigint | undefined;
  /** Reads the member's own state. It may be old, but needs no quorum. */
  serializable?: boolean | undefined;
}

/** A condition of a write: the key is absent, is present, or has this `modRevision`. Otherwise `PRECONDITION`. */
export type Expect = "absent" | "present" | bigint;

/** How a key is written, alone or in a transaction. Without `lease` and `ttlMs`, it has no lease afterwards. */
export interface PutFields {
  /** The key is deleted when this lease ends. */
  lease?: Lease | bigint | undefined;
  /** The key is deleted after this time, at least 500. */
  ttlMs?: number | undefined;
  /** Creates a new key in the directory `key`. Its name is the next sequence number of the directory. */
  sequential?: boolean | undefined;
}

/** The options of `put`. */
export interface PutOptions extends PutFields, WriteOptions {
  /** The condition of the write. */
  expect?: Expect | undefined;
}

/** The options of `delete`. */
export interface DeleteOptions extends WriteOptions {
  /** Also deletes all keys below the path, at most 10 000. */
  subtree?: boolean | undefined;
  /** The condition of the write. Not with `subtree`. */
  expect?: Expect | undefined;
}

/** The options of `copy` and `move`. */
export interface CopyOptions extends WriteOptions {
  /** Each key at the destination gets the lease of its source. Otherwise it has none. */
  keepLeases?: boolean | undefined;
}

/** The result of a write. */
export interface Written {
  /** The revision of the store after the write. */
  readonly revision: bigint;
}

/** The result of `put`. */
export interface PutResult extends Written {
  /** The written key. With `sequential`, this is the new name. */
  readonly key: string;
}

/** The result of `delete`. */
export interface DeleteResult extends Written {
  /** The number of deleted keys. Deleting a missing key is no error. */
  readonly deleted: number;
}

/** The result of `copy` and `move`. */
export interface CopyResult extends Written {
  /** The number of keys at the destination. */
  readonly count: number;
}

/** A direct child of a directory. It may be a key, a directory, or both. */
export interface Child {
  /** The last segment of the path. */
  readonly name: string;
  /** The key at this path, if there is one. */
  readonly kv: KeyValue | undefined;
  /** Whether there are keys below this path. */
  readonly isDirectory: boolean;
}

/** What exists at a path. */
export interface Stat {
  /** The key at this path, without its value. */
  readonly kv: KeyValue | undefined;
  /** The length of the value. */
  readonly valueBytes: number;
  /** The number of direct children. */
  readonly children: number;
}

/**
 * A condition of a transaction, such as `{ key, target: "version", relation: ">", operand: 3n }`. A missing key has 0
 * for all numbers, and no condition on its value holds.
 */
export type Compare = { key: Bytes; relation: "=" | "!=" | ">" | "<" } & (
  | { target: "value"; operand: Bytes }
  | { target: "version" | "createRevision" | "modRevision" | "leaseId"; operand: bigint }
);

/** An operation of a transaction. */
export type Operation =
  | { op: "get"; key: Bytes }
  | ({ op: "put"; key: Bytes; value: Bytes } & PutFields)
  | { op: "delete"; key: Bytes; subtree?: boolean | undefined };

/** The result of an {@link Operation}. A `get` has no `kv` if the key does not exist, or if the result is replayed. */
export type OperationResult =
  | { readonly op: "get"; readonly kv: KeyValue | undefined }
  | { readonly op: "put"; readonly key: string }
  | { readonly op: "delete"; readonly deleted: number };

/** A transaction. All its changes have one revision. */
export interface Txn {
  /** The conditions. Without any, `then` runs. */
  compares?: readonly Compare[] | undefined;
  /** Runs if all conditions hold. */
  then?: readonly Operation[] | undefined;
  /** Runs if a condition does not hold. */
  otherwise?: readonly Operation[] | undefined;
}

/** The result of `txn`. */
export interface TxnResult extends Written {
  /** True if `then` ran, false if `otherwise` ran. */
  readonly succeeded: boolean;
  /** One result for each operation that ran. */
  readonly results: readonly OperationResult[];
  /** An earlier attempt was applied, and its answer was lost. The keys that it read are missing in `results`. */
  readonly replayed: boolean;
}

/** @internal */
export interface Fence {
  readonly key: Uint8Array;
  readonly token: bigint;
}

const { method } = wire.Kv;
const { EQUAL, NOT_EQUAL, GREATER, LESS } = wire.Compare_Relation;
const RELATIONS = { "=": EQUAL, "!=": NOT_EQUAL, ">": GREATER, "<": LESS };
const PUT_FIELDS = { lease: 0, ttlMs: 0, sequential: 0 };
const PUT_OPTIONS = { ...PUT_FIELDS, expect: 0, ...WRITE_CALL };
const READ_OPTIONS = { revision: 0, serializable: 0, ...CALL };
const TARGETS = { value: 0, version: 0, createRevision: 0, modRevision: 0, leaseId: 0 };

/** @internal */
export class Kv {
  readonly #cluster: Cluster;
  readonly #fence: Fence | undefined;

  constructor(cluster: Cluster, fence?: Fence) {
    this.#cluster = cluster;
    this.#fence = fence;
  }

  async get(key: Bytes, options: ReadOptions): Promise<KeyValue | undefined> {
    const request = { key: bytesOf("the key", key), ...readFields(options) };
    const { kv } = await this.#cluster.call(method.get, READ, options, () => request);
    return kv && new KeyValue(kv);
  }

  async put(key: Bytes, value: Bytes, options: PutOptions): Promise<PutResult> {
    checkOptions("put", options, PUT_OPTIONS);
    const [request, expect, fence] = [putRequest(key, value, options), expectOf(options.expect), this.#fence];
    const answer = await this.#cluster.call(method.put, WRITE, options, (id) => ({ id, expect, fence, ...request }));
    return { revision: answer.header?.revision ?? 0n, key: textOf(answer.key.length > 0 ? answer.key : request.key) };
  }

  async delete(key: Bytes, options: DeleteOptions): Promise<DeleteResult> {
    checkOptions("delete", options, { subtree: 0, expect: 0, ...WRITE_CALL });
    const request = { ...deleteRequest(key, options.subtree), expect: expectOf(options.expect), fence: this.#fence };
    const answer = await this.#cluster.call(method.delete, WRITE, options, (id) => ({ ...request, id }));
    return { revision: answer.header?.revision ?? 0n, deleted: Number(answer.deleted) };
  }

  async txn(txn: Txn, options: WriteOptions): Promise<TxnResult> {
    checkOptions("a transaction", txn, { compares: 0, then: 0, otherwise: 0 });
    checkOptions("txn", options, WRITE_CALL);
    const { compares = [], then = [], otherwise = [] } = txn;
    const request = { compares: compares.map(compareOf), then: then.map(opOf), otherwise: otherwise.map(opOf) };
    // A replayed answer has no values. So a transaction that only reads gets no write id, and simply runs again.
    const plan = [...then, ...otherwise].every(({ op }) => op === "get") ? READ : WRITE;
    const answer = await this.#cluster.call(method.txn, plan, options, (id) => ({
      ...request,
      id,
      fence: this.#fence,
    }));
    const { succeeded, replayed, header, responses } = answer;
    return { succeeded, replayed, revision: header?.revision ?? 0n, results: responses.flatMap(resultOf) };
  }

  async *range(prefix: Bytes, options: ReadOptions): AsyncGenerator<KeyValue, undefined> {
    const start = bytesOf("the prefix", prefix);
    const request = { start, end: endOfPrefix(start), ...readFields(options) };
    for (;;) {
      const { kvs, more, header } = await this.#cluster.call(method.range, READ, options, () => request);
      for (const kv of kvs) yield new KeyValue(kv);
      const last = kvs.at(-1);
      if (!more || !last) return;
      request.start = Buffer.concat([last.key, Uint8Array.of(0)]);
      request.revision ||= header?.revision ?? 0n;
      request.read.minRevision = request.revision;
    }
  }

  async *list(path: string, options: ReadOptions): AsyncGenerator<Child, undefined> {
    const request = { path: stringOf("the path", path), withValues: true, ...readFields(options) };
    let cursor: Uint8Array = new Uint8Array();
    do {
      const page: wire.ListResponse = await this.#cluster.call(method.list, READ, options, () => ({
        ...request,
        cursor,
      }));
      for (const { name, kv, isDirectory } of page.children) yield { name, isDirectory, kv: kv && new KeyValue(kv) };
      cursor = page.nextCursor;
    } while (cursor.length > 0);
  }

  async stat(path: string, options: CallOptions): Promise<Stat> {
    checkOptions("stat", options, CALL);
    const request = { path: stringOf("the path", path) };
    const { kv, directory, valueBytes } = await this.#cluster.call(method.stat, READ, options, () => request);
    return { kv: kv && new KeyValue(kv), valueBytes: Number(valueBytes), children: Number(directory?.children ?? 0) };
  }

  async copy(from: string, to: string, options: CopyOptions): Promise<CopyResult> {
    const request = copyRequest(from, to, options);
    const { header, copied } = await this.#cluster.call(method.copy, WRITE, options, (id) => ({ ...request, id }));
    return { revision: header?.revision ?? 0n, count: Number(copied) };
  }

  async move(from: string, to: string, options: CopyOptions): Promise<CopyResult> {
    const request = copyRequest(from, to, options);
    const { header, moved } = await this.#cluster.call(method.move, WRITE, options, (id) => ({ ...request, id }));
    return { revision: header?.revision ?? 0n, count: Number(moved) };
  }
}

function copyRequest(from: string, to: string, options: CopyOptions) {
  checkOptions("a copy or move", options, { keepLeases: 0, ...WRITE_CALL });
  const { keepLeases = false } = options;
  return { from: stringOf("the source", from), to: stringOf("the destination", to), keepLeases };
}

/** @internal The first key after all keys with this prefix. It is empty if there is none. */
export function endOfPrefix(prefix: Uint8Array): Uint8Array {
  const last = prefix.findLastIndex((byte) => byte < 0xff);
  return Uint8Array.from(prefix.subarray(0, last + 1), (byte, index) => (index === last ? byte + 1 : byte));
}

function readFields(options: ReadOptions) {
  checkOptions("a read", options, READ_OPTIONS);
  const { revision = 0n, serializable } = options;
  return { revision: bigintOf("revision", revision), read: { serializable: Boolean(serializable), minRevision: 0n } };
}

function putRequest(key: Bytes, value: Bytes, { lease, ttlMs, sequential }: PutFields) {
  let owner: wire.PutRequest["owner"] = { case: undefined };
  if (lease !== undefined && ttlMs !== undefined) throw invalid("a key has a lease or a ttlMs; leave out one");
  if (ttlMs !== undefined) owner = { case: "ttlMs", value: BigInt(millisecondsOf("ttlMs", ttlMs)) };
  if (lease !== undefined)
    owner = { case: "leaseId", value: bigintOf("lease", typeof lease === "object" ? lease.id : lease) };
  return { key: bytesOf("the key", key), value: bytesOf("the value", value), owner, sequential: Boolean(sequential) };
}

function deleteRequest(key: Bytes, subtree: boolean | undefined) {
  const { SUBTREE, KEY } = wire.DeleteRequest_Scope;
  return { key: bytesOf("the key", key), scope: subtree ? SUBTREE : KEY };
}

function expectOf(expect: Expect | undefined): MessageInitShape<typeof wire.ExpectSchema> | undefined {
  if (expect === undefined) return undefined;
  if (typeof expect !== "string") return { what: { case: "modRevision", value: bigintOf("expect", expect) } };
  return { what: { case: choiceOf("expect", expect, { absent: "absent", present: "present" } as const), value: true } };
}

function compareOf(compare: Compare): MessageInitShape<typeof wire.CompareSchema> {
  checkOptions("a compare", compare, { key: 0, target: 0, relation: 0, operand: 0 });
  choiceOf("target", compare.target, TARGETS);
  return {
    key: bytesOf("the key", compare.key),
    relation: choiceOf("relation", compare.relation, RELATIONS),
    target:
      compare.target === "value"
        ? { case: "value", value: bytesOf("the operand", compare.operand) }
        : { case: compare.target, value: bigintOf("the operand", compare.operand) },
  };
}

function opOf(operation: Operation): MessageInitShape<typeof wire.TxnOpSchema> {
  const fields = choiceOf<string, object>("op", operation.op, { get: {}, put: PUT_FIELDS, delete: { subtree: 0 } });
  checkOptions<object>(`a ${operation.op} in a transaction`, operation, { op: 0, key: 0, value: 0, ...fields });
  switch (operation.op) {
    case "get":
      return { op: { case: "get", value: { key: bytesOf("the key", operation.key) } } };
    case "put":
      return { op: { case: "put", value: putRequest(operation.key, operation.value, operation) } };
    case "delete":
      return { op: { case: "delete", value: deleteRequest(operation.key, operation.subtree) } };
  }
}

function resultOf({ response }: wire.TxnOpResponse): OperationResult[] {
  if (response.case === "get") return [{ op: "get", kv: response.value.kv && new KeyValue(response.value.kv) }];
  if (response.case === "put") return [{ op: "put", key: textOf(response.value.key) }];
  return response.case === "delete" ? [{ op: "delete", deleted: Number(response.value.deleted) }] : [];
}
