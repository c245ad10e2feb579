"""Spans, and the library under the automatic instrumentation of OpenTelemetry."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import itertools
import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from opentelemetry import trace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import quorate
from quorate._traces import _Block
from quorate.testing import Member
from support import HOME, PATIENCE, eventually


@pytest.fixture
def exporter(monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    provider, exporter = TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    # The global provider can be set only once.
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    return exporter


def test_a_refused_wait_and_a_lost_hold_fail(member: Member, q: quorate.Client, exporter: Any) -> None:
    with q.lock("/t/lock"):
        pass
    guard = q.lock("/t/lock")
    with member.connect() as other, pytest.raises(quorate.LockBusy):
        other.lock("/t/lock", wait=0)
    q.delete(guard.key)
    eventually(lambda: len(exporter.get_finished_spans()) == 5)
    spans = exporter.get_finished_spans()
    ends = [(span.name.removeprefix("quorate.lock."), span.status.is_ok) for span in spans]
    assert ends == [("wait", True), ("hold", True), ("wait", True), ("wait", False), ("hold", False)]
    assert spans[-1].attributes == {"quorate.lock.name": "/t/lock", "quorate.lock.token": str(guard.token)}
    assert not any(span.events or span.status.description for span in spans)


def test_the_hold_is_current_in_its_block(q: quorate.Client, exporter: Any, caplog: pytest.LogCaptureFixture) -> None:
    with trace.get_tracer("test").start_as_current_span("outer") as outer:
        with q.lock("/t/lock"):
            inside = trace.get_current_span()
        assert trace.get_current_span() is outer
        assert inside.get_span_context() == exporter.get_finished_spans()[-1].context
        # FastAPI enters and leaves a plain dependency in different contexts.
        guard = q.lock("/t/lock")
        contextvars.copy_context().run(guard.__enter__)
        contextvars.copy_context().run(guard.__exit__, None, None, None)
    assert not caplog.messages


def test_the_callers_span_returns_after_releases_in_any_order(q: quorate.Client, exporter: Any) -> None:
    with trace.get_tracer("test").start_as_current_span("outer") as outer:
        for order in itertools.permutations("abc"):
            held = {name: (q.lock(f"/t/{name}").__enter__(), trace.get_current_span()) for name in "abc"}
            for name in order:
                held.pop(name)[0].__exit__(None, None, None)
                assert trace.get_current_span() is (held[max(held)][1] if held else outer)
        with q.lock("/t/a") as first, q.lock("/t/b") as second:
            first.close()
            second.close()
            assert trace.get_current_span() is outer
        assert trace.get_current_span() is outer


def test_overlapping_holds_do_not_pile_up(q: quorate.Client, exporter: Any) -> None:
    guards = [q.lock(f"/t/{name}").__enter__() for name in "ab"]
    for number in range(30):
        guards.append(q.lock(f"/t/{number}").__enter__())
        guards.pop(0).__exit__(None, None, None)
    gc.collect()
    blocks = sum(type(each) is _Block for each in gc.get_objects())
    for guard in guards:
        guard.__exit__(None, None, None)
    assert blocks < 15


def test_a_background_job_leaves_the_trace_of_its_starter(member: Member, exporter: Any) -> None:
    async def main() -> None:
        spans: asyncio.Queue[Any] = asyncio.Queue()
        async with member.connect_aio() as q:
            with trace.get_tracer("test").start_as_current_span("starter"):
                await q.every("/t/traced", 0.1, lambda *_: spans.put(trace.get_current_span()))
                leader = await q.lead("/t/led", "me", lambda _: asyncio.sleep(0, trace.get_current_span()))
            assert await leader.result(PATIENCE) is trace.INVALID_SPAN
            span = await asyncio.wait_for(spans.get(), PATIENCE)
        assert (span.name, span.parent) == ("quorate.lock.hold", None)

    asyncio.run(main())


def test_the_library_does_not_load_opentelemetry(quorate_member: Member) -> None:
    code = (
        "import quorate, sys; quorate.connect(timeout=60).lock('a').close(); sys.exit('opentelemetry' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=2 * PATIENCE)


class Span(NamedTuple):
    name: str
    trace: str
    id: str
    parent: str


class Collector(BaseHTTPRequestHandler):
    server: Any

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if "json" in self.headers["content-type"]:
            scopes = [scope for each in json.loads(body)["resourceSpans"] for scope in each["scopeSpans"]]
            spans = [span for scope in scopes for span in scope["spans"]]
            self.server.spans += [Span(s["name"], s["traceId"], s["spanId"], s.get("parentSpanId", "")) for s in spans]
        else:
            resources = ExportTraceServiceRequest.FromString(body).resource_spans
            spans = [span for each in resources for scope in each.scope_spans for span in scope.spans]
            self.server.spans += [
                Span(s.name, s.trace_id.hex(), s.span_id.hex(), s.parent_span_id.hex()) for s in spans
            ]
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()


def test_the_three_jobs_make_one_trace_under_the_instrumentation() -> None:
    spans: list[Span] = []

    def children(parent: Span, name: str) -> list[Span]:
        return [each for each in spans if (each.trace, each.parent) == (parent.trace, parent.id) and name in each.name]

    def check(root: Span) -> None:
        [wait], [hold], [call] = (children(root, name) for name in ("lock.wait", "lock.hold", "Hello"))
        assert children(call, "Hello"), "the called instance continues the trace"
        assert children(root, "Spell")
        eventually(lambda: children(wait, "Acquire") and children(hold, "Put") and children(hold, "Revoke"))

    with ThreadingHTTPServer(("127.0.0.1", 0), Collector) as collector:
        vars(collector)["spans"], url = spans, f"http://127.0.0.1:{collector.server_port}"
        threading.Thread(target=collector.serve_forever, args=[0.01], daemon=True).start()
        try:
            with Member(arguments=["--trace-url", url, "--trace-percent", "0"]) as member:
                environ = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")} | {
                    "QUORATE_ENDPOINTS": member.endpoint,
                    "QUORATE_TIMEOUT": "1m",
                    "OTEL_EXPORTER_OTLP_ENDPOINT": url,
                    "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
                    "OTEL_METRICS_EXPORTER": "none",
                    "OTEL_LOGS_EXPORTER": "none",
                }
                agent = Path(sys.executable).with_name("opentelemetry-instrument")
                command = [agent, Path(sys.executable), HOME / "tests/instrumented.py"]
                subprocess.run(command, env=environ, check=True, timeout=2 * PATIENCE)
                roots = [each for each in spans if not each.parent]
                assert sorted(each.name for each in roots) == ["aio", "plain"]
                for root in roots:
                    check(root)
        finally:
            collector.shutdown()
