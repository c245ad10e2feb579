// The last state of a cache or service on disk, from which a program can start during an outage.
//
// Invariants:
// - A file appears whole, by a rename, so several processes can share the folder.
// - A file is the format line, the SHA-256 of its name and content, and the content. Anything else counts as no copy.
// - The content is a message of the API. Its header has the cluster id.
// - Once a cluster has answered, the copy of another cluster counts as no copy.

import { createHash, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { mkdir, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";

import { fromBinary } from "@bufbuild/protobuf";

import type { Cluster } from "./cluster.js";
import { messageOf, QuorateError } from "./errors.js";
import { Fault } from "./fault.js";
import { WatchServiceResponseSchema } from "./gen/quorate/v1/discovery_pb.js";
import { WatchResponseSchema } from "./gen/quorate/v1/watch_pb.js";
import { authorityOf, type Settings } from "./settings.js";
import { ignore, pause } from "./time.js";

const FORMAT = Buffer.from("quorate-copy 1\n");
const CHECKSUM_BYTES = 32;
/** Changes within this time become one write. */
const PAUSE_MIN_MS = 200;
/** Encoding blocks the event loop, which renews leases. So the pause after it is this many times as long. */
const PAUSE_FACTOR = 20;
const CONTENTS = { cache: WatchResponseSchema, config: WatchResponseSchema, service: WatchServiceResponseSchema };

/** What a copy is of. `name` is the path or the service. */
interface Subject {
  readonly kind: keyof typeof CONTENTS;
  readonly name: string;
}

export class Copies {
  readonly #cluster: Cluster;
  readonly #folder: string;
  readonly #client: unknown;
  #hasWarned = false;
  /** The cluster that has answered last, or 0. */
  #clusterId = 0n;

  constructor(cluster: Cluster, folder: string, { endpoints, login }: Settings) {
    this.#cluster = cluster;
    this.#folder = folder;
    this.#client = [endpoints.map(authorityOf).sort(), login.user];
  }

  of(kind: Subject["kind"], name: string, ...filters: unknown[]): Copy {
    const hash = createHash("sha256").update(JSON.stringify([this.#client, [kind, name, ...filters]]));
    return new Copy(this.#cluster, this, `${hash.digest("hex")}.node-copy`, { kind, name });
  }

  sawCluster(id: bigint): void {
    this.#clusterId = id || this.#clusterId;
  }

  isForeign({ kind }: Subject, content: Uint8Array): boolean {
    return this.#clusterId !== 0n && fromBinary(CONTENTS[kind], content).header?.clusterId !== this.#clusterId;
  }

  read(name: string): Uint8Array | undefined {
    try {
      const file = readFileSync(join(this.#folder, name));
      const length = FORMAT.length + CHECKSUM_BYTES;
      const content = file.subarray(length);
      return headOf(name, content).equals(file.subarray(0, length)) ? content : undefined;
    } catch {
      return undefined;
    }
  }

  async write(name: string, content: Uint8Array): Promise<void> {
    const temporary = join(this.#folder, `${name}.${randomUUID()}.tmp`);
    try {
      await mkdir(this.#folder, { recursive: true, mode: 0o700 });
      await writeFile(temporary, [headOf(name, content), content], { mode: 0o600, flag: "wx", flush: true });
      await rename(temporary, join(this.#folder, name));
    } catch (error) {
      const effect = "so this program may not start during an outage";
      if (!this.#hasWarned)
        this.#cluster.warn(`Quorate cannot store copies in ${this.#folder}, ${effect}: ${messageOf(error)}`);
      this.#hasWarned = true;
      await rm(temporary, { force: true }).catch(ignore);
    }
  }
}

/** The file of one handle. */
export class Copy {
  /** Resolves when the write in flight has ended. */
  written = Promise.resolve();
  readonly #cluster: Cluster;
  readonly #copies: Copies;
  readonly #name: string;
  readonly #subject: Subject;
  readonly #closed = new AbortController();
  #next: (() => Uint8Array) | undefined;
  #isWriting = false;
  #hasWarned = false;

  constructor(cluster: Cluster, copies: Copies, name: string, subject: Subject) {
    this.#cluster = cluster;
    this.#copies = copies;
    this.#name = name;
    this.#subject = subject;
  }

  read(): Uint8Array | undefined {
    const content = this.#copies.read(this.#name);
    if (!content || !this.#copies.isForeign(this.#subject, content)) return content;
    const { kind, name } = this.#subject;
    if (!this.#hasWarned)
      this.#cluster.warn(`the copy of the ${kind} ${name} is from another cluster, and is not used`);
    this.#hasWarned = true;
    return undefined;
  }

  /** Waits for `load`, and for the first write. During an outage, it gives the stored content to `restore` instead. */
  async open(load: () => Promise<void>, restore: (content: Uint8Array, cause: QuorateError) => void): Promise<void> {
    const { state, cause } = this.#cluster.reachability;
    const atOnce = state === "interrupted" && this.read();
    if (atOnce) return restore(atOnce, new Fault(cause).toError());
    try {
      await load();
    } catch (error) {
      if (!(error instanceof QuorateError) || error.kind !== "retry") throw error;
      const content = this.read();
      if (!content) throw error;
      return restore(content, error);
    }
    await this.written;
  }

  store(content: () => Uint8Array): void {
    this.#next = content;
    if (!this.#isWriting) void this.#cluster.track(this.#writeAll());
  }

  /** Writes the last change without a pause. */
  close(): void {
    this.#closed.abort();
  }

  async #writeAll(): Promise<void> {
    this.#isWriting = true;
    while (this.#next) {
      const began = performance.now();
      this.written = this.#copies.write(this.#name, this.#next());
      this.#next = undefined;
      const pauseMs = Math.max(PAUSE_MIN_MS, (performance.now() - began) * PAUSE_FACTOR);
      await this.written;
      await pause(pauseMs, this.#closed.signal, this.#cluster.closing);
    }
    this.#isWriting = false;
  }
}

function headOf(name: string, content: Uint8Array): Buffer {
  return Buffer.concat([FORMAT, createHash("sha256").update(name).update(content).digest()]);
}
