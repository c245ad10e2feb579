// A cheap substitute for an `AbortController` and its signal.
//
// Node's signals, their events and the stack traces of their reasons would cost a short hold more than one of its calls.
// So a `LightSignal` makes its reason and its `AbortSignal` only when they are read.

/** A signal of the program, or one of the library. */
export type Signal = AbortSignal | LightSignal;

export class LightSignal {
  #makeReason: (() => unknown) | undefined;
  #reason: unknown;
  #handlers: Set<() => void> | undefined;
  #controller: AbortController | undefined;

  get aborted(): boolean {
    return this.#makeReason !== undefined;
  }

  /** Each read gives the same object. */
  get reason(): unknown {
    return (this.#reason ??= this.#makeReason?.());
  }

  /** The form for the program, and for Node's own functions. Each read gives the same object. */
  get abortSignal(): AbortSignal {
    if (!this.#controller) {
      this.#controller = new AbortController();
      if (this.aborted) this.#controller.abort(this.reason);
    }
    return this.#controller.signal;
  }

  throwIfAborted(): void {
    if (this.aborted) throw this.reason;
  }

  /** Only the first call counts. */
  abort(makeReason: () => unknown = () => new Error("the operation was aborted")): void {
    if (this.aborted) return;
    this.#makeReason = makeReason;
    this.#controller?.abort(this.reason);
    this.#handlers?.forEach((handler) => handler());
    this.#handlers = undefined;
  }

  /** For `onAbort`, which first checks that the signal has not aborted. */
  addHandler(handler: () => void): () => void {
    (this.#handlers ??= new Set()).add(handler);
    return () => void this.#handlers?.delete(handler);
  }
}
