// The adapter's operations for registrations and their health.

import type { Health, HealthResult, Registration } from "quorate";

import { open, type Ops, q, type Request, valueOf } from "./protocol.js";

/** A health function whose result the runner sets. */
class Patient {
  #mode: Request["health"];
  #wake: (() => void) | undefined;

  set(mode: Request["health"]): void {
    this.#mode = mode;
    this.#wake?.();
  }

  readonly health = async (signal: AbortSignal): Promise<HealthResult> => {
    signal.addEventListener("abort", () => this.#wake?.());
    while (this.#mode === "hang" && !signal.aborted) await new Promise<void>((resolve) => (this.#wake = resolve));
    if (this.#mode === "throw") throw new Error("12-secret");
    return this.#mode === "hang" ? undefined : this.#mode;
  };
}

interface Registered {
  readonly me: Registration;
  readonly patient: Patient;
}

export const REGISTRATION_OPS: Ops = {
  async register(request) {
    const { service, instance: id, address, port, tags, zone, weight, background, health } = request;
    const checks = request.checks?.map(({ ttl_ms: ttlMs, interval_ms: intervalMs, ...rest }) => ({
      ...rest,
      ttlMs,
      intervalMs,
    }));
    const patient = new Patient();
    patient.set(health);
    const me = await q().register(
      { service, id, address, port, tags, zone, weight, checks },
      {
        ttlMs: request.ttl_ms,
        background,
        drainMs: request.drain_ms ?? 0,
        health: health && patient.health,
        healthIntervalMs: request.health_interval_ms,
        healthTimeoutMs: request.health_timeout_ms,
      },
    );
    return open({
      value: { me, patient } satisfies Registered,
      close: () => me.close(),
      follow: (emit) => me.onState((state) => emit("state", { state })),
    });
  },
  set_health({ handle, health }) {
    (valueOf(handle) as Registered).patient.set(health);
    return {};
  },
  async report({ handle, health }) {
    await (valueOf(handle) as Registered).me.report(health as Health);
    return {};
  },
};
