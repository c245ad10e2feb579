// Knows under which locks the calling code runs. A scope reaches all async code that its work has started.

import { AsyncLocalStorage } from "node:async_hooks";

import type { Hold } from "./guard.js";

export interface Scope {
  readonly hold: Hold;
  /** Tells a closing client not to wait for this work. */
  readonly skipWait: () => void;
  isRunning: boolean;
}

const storage = new AsyncLocalStorage<readonly Scope[]>();

export function currentScopes(): Scope[] {
  return storage.getStore()?.filter(({ isRunning }) => isRunning) ?? [];
}

export function inScope<T>(scope: Scope, work: () => T): T {
  return storage.run([...currentScopes(), scope], work);
}

/** Listeners and background jobs are tasks of their own, even if a work has started them. */
export function outsideScopes<T>(task: () => T): T {
  return storage.getStore() ? storage.run([], task) : task();
}
