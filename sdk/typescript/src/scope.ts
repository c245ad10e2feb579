// Knows under which locks the calling code runs. A scope reaches all async code that its work has started.
//
// Invariant: an ended scope refers to no hold. Each timer and promise keeps the scopes in which it was made. If a work
// schedules the next one, each hold would otherwise keep the one before it.

import { AsyncLocalStorage } from "node:async_hooks";

import type { Hold } from "./guard.js";
import { outsideTraces } from "./tracing.js";

export interface RunningWork {
  readonly hold: Hold;
  /** Tells a closing client not to wait for this work. */
  readonly skipWait: () => void;
}

export interface Scope {
  /** The owner of the scope removes this when the work has ended. */
  work: RunningWork | undefined;
}

const storage = new AsyncLocalStorage<readonly Scope[]>();

export function currentScopes(): RunningWork[] {
  return storage.getStore()?.flatMap(({ work }) => work ?? []) ?? [];
}

export function inScope<T>(scope: Scope, work: () => T): T {
  const enclosing = storage.getStore()?.filter((each) => each.work) ?? [];
  return storage.run([...enclosing, scope], work);
}

/** Listeners and background jobs are tasks of their own, even if a work or a span has started them. */
export function outsideScopes<T>(task: () => T): T {
  return outsideTraces(() => (storage.getStore() ? storage.run([], task) : task()));
}
