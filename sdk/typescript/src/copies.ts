// The last state of a cache or service on disk, from which a program can start during an outage.
//
// Invariants:
// - A file appears whole, by a rename, so several processes can share the folder.
// - A file is the format line, the SHA-256 of its name and content, and the content. Anything else counts as no copy.
// - The content is a message of the API. Its header has the cluster id.

import { createHash, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { mkdir, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";

import type { Cluster } from "./cluster.js";
import { messageOf, QuorateError } from "./errors.js";
import { Fault } from "./fault.js";
import { authorityOf, type Settings } from "./settings.js";
import { ignore, pause } from "./time.js";

const FORMAT = Buffer.from("quorate-copy 1\n");
const CHECKSUM_BYTES = 32;
/** Changes within this time become one write. */
const PAUSE_MIN_MS = 200;
/** Encoding blocks the event loop, which renews leases. So the pause after it is this many times as long. */
const PAUSE_FACTOR = 20;

export class Copies {
  readonly #cluster: Cluster;
  readonly #folder: string;
  readonly #client: unknown;
  #hasWarned = false;

  constructor(cluster: Cluster, folder: string, { endpoints, login }: Settings) {
    this.#cluster = cluster;
    this.#folder = folder;
    this.#client = [endpoints.map(authorityOf).sort(), login.user];
  }

  of(...query: unknown[]): Copy {
    const hash = createHash("sha256").update(JSON.stringify([this.#client, query]));
    return new Copy(this.#cluster, this, `${hash.digest("hex")}.node-copy`);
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
  readonly #closed = new AbortController();
  #next: (() => Uint8Array) | undefined;
  #isWriting = false;

  constructor(cluster: Cluster, copies: Copies, name: string) {
    this.#cluster = cluster;
    this.#copies = copies;
    this.#name = name;
  }

  read(): Uint8Array | undefined {
    return this.#copies.read(this.#name);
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
