"""Calls by name through `grpc`. Each channel prefers the zone of the instance that a test wants tried first."""

from __future__ import annotations

import os
import queue
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

import quorate
from greeters import Fleet, Greeter, GreeterStub
from quorate._grpc.routes import Route
from support import PATIENCE, eventually, run_example

Code = grpc.StatusCode

FORMS: dict[str, Callable[[GreeterStub], str]] = {
    "call": lambda stub: stub.Hello("x", PATIENCE),
    "with_call": lambda stub: stub.Hello.with_call(request="x")[0],
    "future": lambda stub: stub.Hello.future("x").result(PATIENCE),
    "responses": lambda stub: "".join(stub.Spell("x")),
    "requests": lambda stub: stub.Join(iter(["", "x"])),
    "requests-future": lambda stub: stub.Join.future(request_iterator=iter(["x", ""])).result(),
    "both": lambda stub: "".join(stub.Chat(iter(["x"]))),
}


def stub_of(fleet: Fleet, **settings: Any) -> GreeterStub:
    return GreeterStub(fleet.enter_context(fleet.q.grpc_channel("greeter", **settings)))


def error_of(call: Callable[..., object], *arguments: Any, **keywords: Any) -> grpc.RpcError:
    with pytest.raises(grpc.RpcError) as raised:
        call(*arguments, **keywords)
    return raised.value


def test_the_example_of_the_readme_spreads_its_calls(fleet: Fleet) -> None:
    fleet.add("a"), fleet.add("b")
    stub = run_example("grpc_channel(", q=fleet.q, GreeterStub=GreeterStub, request="x")["stub"]
    assert {stub.Hello("x") for _ in range(60)} == {"a:x", "b:x"}
    tagged = stub_of(fleet, tags=["b"])
    assert {tagged.Hello("x") for _ in range(20)} == {"b:x"}


@pytest.mark.usefixtures("seeded_draws")
def test_a_canary_gets_its_share_of_the_calls(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._grpc.routes.CONNECT_WITHIN_S", PATIENCE)
    canary, _ = fleet.add("canary", weight=1), fleet.add("stable", weight=99)
    stub = stub_of(fleet)
    for _ in range(2000):
        stub.Hello("x")
    assert 10 <= len(canary.calls) <= 30


@pytest.mark.parametrize("form", FORMS)
def test_each_form_of_call_passes_a_dead_instance(fleet: Fleet, form: str) -> None:
    fleet.add_broken("dead")
    fleet.add("good")
    assert FORMS[form](stub_of(fleet, prefer_zone="dead")) == "good:x"


@pytest.mark.parametrize("form", ["call", "future", "responses"])
def test_a_call_moves_if_its_connection_is_gone_when_it_begins(
    fleet: Fleet, form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Route, "_may_begin", lambda *_: True)
    test_each_form_of_call_passes_a_dead_instance(fleet, form)


def test_the_deadline_covers_the_wait_for_a_silent_instance(fleet: Fleet) -> None:
    fleet.add_broken("silent", accepts=True)
    good = fleet.add("good")
    assert stub_of(fleet, prefer_zone="silent").Hello("x", timeout=50) == "good:x"
    # gRPC rounds a timeout up.
    assert good.calls[0]["left"] < 49.5
    assert error_of(stub_of(fleet, prefer_zone="silent").Hello, "x", 0.05).code() is Code.DEADLINE_EXCEEDED
    assert len(good.calls) == 1


@pytest.mark.parametrize("form", ["call", "future"])
def test_only_an_idempotent_call_runs_twice(fleet: Fleet, form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._grpc.routes.CONNECT_WITHIN_S", PATIENCE)
    ill, good = fleet.add("ill"), fleet.add("good")
    # The instance passes on the error of a call that it has made itself.
    ill.failure = Code.UNAVAILABLE, "failed to connect to all addresses; last error: refused"
    error = error_of(FORMS[form], stub_of(fleet, prefer_zone="ill"))
    assert (error.code(), error.details(), len(ill.calls), good.calls) == (*ill.failure, 1, [])
    for method in ("Hello", "/test.Greeter/Hello"):
        assert FORMS[form](stub_of(fleet, prefer_zone="ill", idempotent=[method])) == "good:x"
    ill.failure = Code.NOT_FOUND, "no such order"
    assert error_of(FORMS[form], stub_of(fleet, prefer_zone="ill", idempotent=["Hello"])).code() is Code.NOT_FOUND


@pytest.mark.parametrize("code", [Code.UNAVAILABLE, Code.CANCELLED])
def test_an_idempotent_call_is_repeated_at_the_only_instance(fleet: Fleet, code: grpc.StatusCode) -> None:
    shared = fleet.add("shared")
    shared.failure = code, "this worker stops"
    assert (error_of(stub_of(fleet).Hello, "x").code(), len(shared.calls)) == (code, 1)
    assert (error_of(stub_of(fleet, idempotent=["Hello"]).Hello, "x").code(), len(shared.calls)) == (code, 5)


def test_failures_open_the_breaker_and_retries_need_the_budget(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._grpc.routes.CONNECT_WITHIN_S", PATIENCE)
    monkeypatch.setattr("quorate._balance._RETRIES_MAX", 0)
    ill, _ = fleet.add("ill"), fleet.add("good")
    ill.failure = Code.UNAVAILABLE, "ill"
    monkeypatch.setattr("quorate._balance.time", type("Still", (), {"monotonic": lambda: 1.0}))
    stub = stub_of(fleet, prefer_zone="ill", idempotent=["Hello"])
    assert [error_of(stub.Hello, "x").details() for _ in range(5)] == ["ill"] * 5
    assert stub.Hello("x") == "good:x"


def test_a_call_fails_without_instances_unless_it_waits(fleet: Fleet) -> None:
    channel = fleet.q.grpc_channel("greeter")
    stub, ready = GreeterStub(channel), grpc.channel_ready_future(channel)
    for form in FORMS.values():
        error = error_of(form, stub)
        assert (error.code(), error.details()) == (Code.UNAVAILABLE, "the service greeter has no healthy instance")
    assert error_of(stub.Hello, "x", timeout=0.01, wait_for_ready=True).code() is Code.DEADLINE_EXCEEDED
    waiting, cancelled = (stub.Hello.future(text, wait_for_ready=True) for text in "xy")
    ended: queue.SimpleQueue[Any] = queue.SimpleQueue()
    cancelled.add_done_callback(ended.put)
    assert cancelled.cancel()
    assert ended.get(timeout=PATIENCE).code() is Code.CANCELLED
    assert not ready.done()
    fleet.add_broken("dead")
    ready.result(PATIENCE)
    assert "refused" in str(error_of(stub.Hello, "x").details())
    late = fleet.add("late")
    assert (waiting.result(PATIENCE), len(late.calls)) == ("late:x", 1)
    channel.close()
    assert "closed" in str(error_of(stub.Hello, "x").details())


def test_a_channel_to_an_instance_that_has_left_closes_after_its_calls(fleet: Fleet) -> None:
    old, requests = fleet.add("old"), queue.SimpleQueue[str]()
    stub = stub_of(fleet, prefer_zone="old")
    chat = stub.Chat(iter(requests.get, ""))
    requests.put("1")
    assert next(chat) == "old:1"
    new = fleet.add("new")
    fleet.registrations["old"].close()
    eventually(lambda: stub.Hello("x") == "new:x")
    requests.put("2")
    assert (next(chat), old.connections(), new.connections()) == ("old:2", 1, 1)
    requests.put("")
    assert (list(chat), chat.code()) == ([], Code.OK)
    eventually(lambda: not old.connections())
    fleet.q.close()
    eventually(lambda: not new.connections())
    eventually(lambda: all(each.name != "quorate-grpc" for each in threading.enumerate()))


def test_a_dropped_stream_is_cancelled(fleet: Fleet) -> None:
    greeter = fleet.add("a")
    stream = stub_of(fleet).Spell("!")
    assert (list(stream.initial_metadata()), next(stream)) == ([("by", "a")], "a:!")
    del stream
    assert greeter.ended.wait(PATIENCE)


def test_interceptors_and_options_apply(fleet: Fleet) -> None:
    class Marks(grpc.UnaryUnaryClientInterceptor):
        def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
            return continuation(details._replace(metadata=[("mark", "1")]), request)

    stub = stub_of(fleet, interceptors=[Marks()], options=[("grpc.max_receive_message_length", 10)])
    assert error_of(stub.Hello, "x").code() is Code.UNAVAILABLE
    greeter = fleet.add("a")
    response, call = stub.Hello.with_call("x", wait_for_ready=True)
    assert (response, list(call.trailing_metadata()), greeter.calls[0]["mark"]) == ("a:x", [("by", "a")], "1")
    assert error_of(stub.Hello, "x" * 20).code() is Code.RESOURCE_EXHAUSTED
    assert error_of(stub.Hello, 7).code() is Code.INTERNAL
    with pytest.raises(quorate.InvalidArgument, match="list of methods"):
        stub_of(fleet, idempotent="Hello")


def test_tls_checks_the_name_of_the_service(fleet: Fleet, tmp_path: Path) -> None:
    for command in ("ca", "member right --host greeter", "member wrong --host other"):
        program = os.environ.get("QUORATE_BIN") or "quorate"
        subprocess.run([program, "cert", *command.split()], cwd=tmp_path, check=True, capture_output=True)
    greeters = {}
    for name in ("right", "wrong"):
        key, cert = ((tmp_path / f"certs/{name}/member.{kind}").read_bytes() for kind in ("key", "crt"))
        greeters[name] = fleet.add(name, grpc.ssl_server_credentials([(key, cert)]))
    tls = grpc.ssl_channel_credentials((tmp_path / "certs/right/ca.crt").read_bytes())
    token = grpc.access_token_call_credentials("secret")
    assert stub_of(fleet, credentials=tls, prefer_zone="wrong").Hello("x", credentials=token) == "right:x"
    assert greeters["right"].calls[0]["authorization"] == "Bearer secret"
    assert error_of(stub_of(fleet, credentials=tls, tags=["wrong"]).Hello, "x").code() is Code.UNAVAILABLE


@pytest.mark.usefixtures("seeded_draws")
def test_a_canary_gets_no_calls_that_wait_for_a_late_instance(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._grpc.routes.CONNECT_WITHIN_S", PATIENCE)
    canary = fleet.add("canary", weight=1)
    stub = stub_of(fleet)
    assert stub.Hello("x") == "canary:x"
    # The port accepts connections, but the server answers only after its start.
    heavy = Greeter("heavy", starts=False)
    fleet.callback(lambda: heavy.server.stop(None).wait())
    fleet.register("heavy", heavy.port, 65535)
    eventually(lambda: len(stub.Hello._links.resolver().instances) == 2)
    calls = [stub.Hello.future("x") for _ in range(20)]
    heavy.server.start()
    assert ({call.result(PATIENCE) for call in calls}, len(canary.calls)) == ({"heavy:x"}, 1)


def test_a_breaker_logs_when_it_opens_and_closes(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    ill = fleet.add("ill")
    ill.failure, stub = (Code.UNAVAILABLE, "hunter2"), stub_of(fleet)
    for _ in range(10):
        error_of(stub.Hello, "x")
    ill.failure = None
    assert [stub.Hello("x") for _ in range(2)] == ["ill:x"] * 2
    assert caplog.messages == [
        f"stopped calling the instance greeter/ill at 127.0.0.1:{ill.port}: the status UNAVAILABLE",
        "calling the instance greeter/ill again",
    ]


def test_a_call_passes_an_instance_that_has_died_since_the_last_one(fleet: Fleet) -> None:
    dying, _ = fleet.add("dying"), fleet.add("good")
    stub = stub_of(fleet, prefer_zone="dying")
    eventually(lambda: stub.Hello("x") == "dying:x")
    dying.server.stop(None).wait()
    eventually(lambda: not dying.connections())
    assert stub.Hello("x") == "good:x"
