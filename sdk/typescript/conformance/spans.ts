// The adapter's side of OpenTelemetry. Only a traced client loads the SDK.

import { context, defaultTextMapGetter, propagation, ROOT_CONTEXT, SpanStatusCode } from "@opentelemetry/api";
import type { InMemorySpanExporter } from "@opentelemetry/sdk-trace-node";

import type { Fields } from "./protocol.js";

let exporter: InMemorySpanExporter | undefined;

export async function startTracing(): Promise<void> {
  if (exporter) return;
  const sdk = await import("@opentelemetry/sdk-trace-node");
  exporter = new sdk.InMemorySpanExporter();
  new sdk.NodeTracerProvider({ spanProcessors: [new sdk.SimpleSpanProcessor(exporter)] }).register();
}

export function inRemoteSpan<T>(traceparent: string | undefined, task: () => T): T {
  if (traceparent === undefined) return task();
  return context.with(propagation.extract(ROOT_CONTEXT, { traceparent }, defaultTextMapGetter), task);
}

export function spans(): Fields[] {
  const own = exporter?.getFinishedSpans().filter((span) => span.instrumentationScope.name === "quorate") ?? [];
  return own.map((span) => ({
    name: span.name,
    trace_id: span.spanContext().traceId,
    span_id: span.spanContext().spanId,
    parent_id: span.parentSpanContext?.spanId ?? null,
    attributes: span.attributes,
    failed: span.status.code === SpanStatusCode.ERROR,
  }));
}
