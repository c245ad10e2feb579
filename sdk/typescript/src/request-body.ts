// The body of an HTTP request over several attempts. `fetch` passes even a string as an iterator, which is read once.

import { Stream } from "node:stream";

import { ignore } from "./time.js";

/** A streamed body is kept in memory up to this size. A larger one is not sent again. */
const KEPT_MAX_BYTES = 1 << 20;

type Chunk = string | Uint8Array;

export class RequestBody {
  /** The caller's own source has failed, which says nothing about the instance. */
  hasFailed = false;
  isReplayable: boolean;
  readonly #given: unknown;
  readonly #source: AsyncGenerator<Chunk, void> | undefined;
  /** Promises, because a failed attempt may have asked for a chunk that the next attempt needs. */
  readonly #kept: Promise<IteratorResult<Chunk, void>>[] = [];

  constructor(given: unknown, mayReplay: boolean) {
    const object = Object(given) as object;
    this.#given = given;
    if (Symbol.asyncIterator in object || "next" in object) this.#source = this.#read(object as AsyncIterable<Chunk>);
    this.isReplayable = mayReplay && (this.#source !== undefined || !(given instanceof Stream));
  }

  /** The body of one attempt. Nothing is read before undici has a connection. */
  forAttempt(isOver: () => boolean): unknown {
    return this.#source ? this.#replay(this.#source, isOver) : this.#given;
  }

  close(): void {
    this.#source?.return().catch(ignore);
  }

  async *#read(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk, void> {
    let bytes = 0;
    try {
      for await (const chunk of chunks) {
        if ((bytes += Buffer.byteLength(chunk)) > KEPT_MAX_BYTES) this.isReplayable = false;
        // The source may reuse its buffer.
        yield this.isReplayable ? Buffer.from(chunk) : chunk;
      }
    } catch (error) {
      this.hasFailed = true;
      throw error;
    }
  }

  async *#replay(source: AsyncGenerator<Chunk, void>, isOver: () => boolean): AsyncGenerator<Chunk, void> {
    for (let index = 0; !isOver(); index++) {
      const next = this.#kept[index] ?? source.next();
      if (this.isReplayable) this.#kept[index] = next;
      const chunk = await next;
      if (chunk.done) return;
      yield chunk.value;
    }
    // A clean end would pass a part of the body off as the whole.
    throw new Error("the request has ended before its body was sent");
  }
}
