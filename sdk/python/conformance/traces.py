"""The OpenTelemetry of a traced adapter. Other adapters never load it."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from forms import Json
from modes import PLAIN


@functools.cache
def record_spans() -> Any:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    return exporter


def ended_spans() -> list[Json]:
    return [
        {
            "name": span.name,
            "trace_id": f"{span.context.trace_id:032x}",
            "span_id": f"{span.context.span_id:016x}",
            "parent_id": f"{span.parent.span_id:016x}" if span.parent else None,
            "attributes": dict(span.attributes),
            "failed": not span.status.is_ok,
        }
        for span in record_spans().get_finished_spans()
        if span.instrumentation_scope.name == "quorate"
    ]


def within(request: Json, function: Callable[..., Any]) -> Callable[..., Any]:
    """Makes the remote span of the request the current one during the call."""
    if "traceparent" not in request:
        return function
    from opentelemetry import propagate, trace

    span = trace.get_current_span(propagate.extract({"traceparent": request["traceparent"]}))

    def plain(*arguments: Any, **keywords: Any) -> Any:
        with trace.use_span(span):
            return function(*arguments, **keywords)

    async def awaiting(*arguments: Any, **keywords: Any) -> Any:
        with trace.use_span(span):
            return await function(*arguments, **keywords)

    return plain if PLAIN else awaiting
