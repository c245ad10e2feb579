// Joins the caller's trace if the program has OpenTelemetry. Otherwise each function here only runs its task.
//
// Invariants:
// - Spans have no values and no messages of errors. A call sends only `traceparent`.
// - Background work belongs to no trace, whichever call has started it.

import type * as Api from "@opentelemetry/api";
import type * as Core from "@opentelemetry/core";

/* eslint-disable @typescript-eslint/no-require-imports -- A bundler skips a missing package only in this form. */
let api: typeof Api | undefined;
/** The SDK brings this package. It has the switch that stops the automatic instrumentation. */
let core: typeof Core | undefined;
try {
  api = require("@opentelemetry/api") as typeof Api;
  core = require("@opentelemetry/core") as typeof Core;
} catch {
  // Both packages are optional.
}
/* eslint-enable @typescript-eslint/no-require-imports */

export interface Span {
  /** Runs `task` with this span as the current one. */
  run<T>(task: () => T): T;
  /** Only the first call counts. */
  end(hasFailed: boolean): void;
}

export const NO_SPAN: Span = { run: (task) => task(), end: () => undefined };

/** Starts a child of the current span. */
export function startSpan(name: string, attributes: Record<string, string>): Span {
  if (!api) return NO_SPAN;
  const { context, trace, SpanStatusCode } = api;
  const span = trace.getTracer("quorate").startSpan(name, { attributes });
  let hasEnded = false;
  return {
    run: (task) => context.with(trace.setSpan(context.active(), span), task),
    end(hasFailed) {
      if (hasEnded) return;
      hasEnded = true;
      if (hasFailed) span.setStatus({ code: SpanStatusCode.ERROR });
      span.end();
    },
  };
}

/** The W3C header of the current span. */
export function traceparent(): string | undefined {
  const span = api?.trace.getSpanContext(api.context.active());
  if (!span || !api?.isSpanContextValid(span)) return undefined;
  return `00-${span.traceId}-${span.spanId}-${span.traceFlags.toString(16).padStart(2, "0")}`;
}

/** For the program's own code, which may start its own traces. */
export function outsideTraces<T>(task: () => T): T {
  return api ? api.context.with(api.ROOT_CONTEXT, task) : task();
}

/** For the library's streams and probes, which would flood a collector with root spans. */
export function untraced<T>(task: () => T): T {
  return api ? api.context.with(core?.suppressTracing(api.ROOT_CONTEXT) ?? api.ROOT_CONTEXT, task) : task();
}
