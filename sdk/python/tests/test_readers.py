"""A configuration as a reader. The member is real, but the tests play its part of the stream `Config.Read`."""

import os
import queue
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

import quorate
from quorate._connection import Connection
from quorate._wire.config_pb2 import ReadRequest, ReadResponse
from quorate.testing import Member
from support import HOUR_MS, PATIENCE, eventually


class Rollout:
    def __init__(self) -> None:
        self.reports: list[ReadRequest] = []
        # A status code ends the stream.
        self.responses: queue.SimpleQueue[ReadResponse | grpc.StatusCode] = queue.SimpleQueue()
        self.pool = ThreadPoolExecutor(16)

    def read(self, requests: Iterator[ReadRequest], context: Any) -> Iterator[ReadResponse]:
        def listen() -> None:
            for request in requests:
                self.reports.append(request)

        self.pool.submit(listen)
        yield ReadResponse(header={"revision": 1})
        while context.is_active() and not (self.reports and self.reports[-1].leaving):
            try:
                response = self.responses.get(timeout=0.05)
            except queue.Empty:
                response = ReadResponse()
            if isinstance(response, grpc.StatusCode):
                context.abort(response, "the test ends the stream")
            else:
                yield response

    def offer(self, candidate_id: int, value: str | None = None, valid_ms: int = HOUR_MS) -> None:
        response = ReadResponse(header={"revision": 1}, candidate_id=candidate_id, valid_ms=valid_ms)
        if value:
            response.changes.add(kv={"key": b"/t/size", "value": value.encode()})
        self.responses.put(response)

    def until(self, **fields: object) -> ReadRequest:
        eventually(lambda: self.reports and all(getattr(self.reports[-1], name) == fields[name] for name in fields))
        return self.reports[-1]


@pytest.fixture
def rollout(monkeypatch: pytest.MonkeyPatch) -> Iterator[Rollout]:
    rollout, start_stream = Rollout(), Connection.start_stream
    read = grpc.stream_stream_rpc_method_handler(rollout.read, ReadRequest.FromString, ReadResponse.SerializeToString)
    server = grpc.server(rollout.pool, [grpc.method_handlers_generic_handler("quorate.v1.Config", {"Read": read})])
    fake = Connection(f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}", None)
    server.start()

    def divert(connection: Connection, method: Any, *rest: Any) -> Any:
        return start_stream(fake if method.name == "Config/Read" else connection, method, *rest)

    monkeypatch.setattr(Connection, "start_stream", divert)
    yield rollout
    fake.close()
    server.stop(None).wait(PATIENCE)
    rollout.pool.shutdown()


def test_a_candidate_lasts_while_it_is_offered(
    rollout: Rollout, quorate_client: quorate.Client, caplog: pytest.LogCaptureFixture
) -> None:
    q = quorate_client
    first = q.put("/t/size", "1").revision
    config, sizes = q.config("/t/size", int), list[int]()
    config.on_change(lambda change: sizes.append(change.value))
    rollout.until(revision=first, name=f"{socket.gethostname()}-{os.getpid()}")
    eventually(lambda: sizes == [1])

    rollout.offer(7, "hunter2")
    assert rollout.until(candidate_id=7).candidate_fault == "/t/size does not fit int"
    assert (config.value, config.candidate, config.invalid) == (1, False, None)
    assert caplog.text.count("refused candidate") == 1
    assert "hunter2" not in caplog.text

    rollout.offer(8, "2")
    rollout.until(candidate_id=8, candidate_fault="")
    eventually(lambda: config.candidate and sizes == [1, 2])
    rollout.offer(8, valid_ms=1)
    rollout.until(candidate_id=0)
    eventually(lambda: not config.candidate and sizes == [1, 2, 1])
    rollout.offer(8)
    eventually(lambda: sizes == [1, 2, 1, 2])

    rollout.until(refused_revision=q.put("/t/size", "x").revision, revision=first, candidate_id=8)
    rollout.until(revision=q.put("/t/size", "2").revision, refused_revision=0, fault="")
    rollout.offer(0)
    rollout.until(candidate_id=0)
    rollout.until(revision=q.put("/t/size", "2").revision)
    assert (config.value, config.candidate, sizes) == (2, False, [1, 2, 1, 2])


def test_a_broken_stream_disturbs_nothing(rollout: Rollout, member: Member) -> None:
    with quorate.connect(member.endpoint, timeout=PATIENCE, environ={"QUORATE_READER": "a"}) as q:
        with pytest.raises(quorate.InvalidArgument, match="128 bytes"):
            q.config("/t", len, reader="ä" * 65)
        config, caller = q.config("/t", len), q._core().caller
        session = rollout.until(name="a").session
        rollout.responses.put(grpc.StatusCode.UNAVAILABLE)
        rollout.offer(7, "1")
        rollout.until(candidate_id=7, session=session)
        assert not config.stale
        assert caller.contact.attempt_failed_at < 0

        heir = config._resource.bequeath(q._core())
        assert (config.value, heir.published()[0]) == (1, 0)
    rollout.until(leaving=True)


def test_a_program_that_fails_does_not_leave_in_good_order(rollout: Rollout, member: Member) -> None:
    def fail_with_a_candidate() -> None:
        with quorate.connect(member.endpoint, timeout=PATIENCE) as q:
            config = q.config("/t", len)
            rollout.offer(7, "1")
            rollout.until(candidate_id=7)
            raise MemoryError(config.value)

    with pytest.raises(MemoryError):
        fail_with_a_candidate()
    assert not rollout.reports[-1].leaving
