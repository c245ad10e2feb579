"""A configuration as a reader. The member is real, but the tests play its part of the stream `Config.Read`."""

import asyncio
import contextlib
import os
import queue
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.machinery import ModuleSpec
from typing import Any

import grpc
import pytest

import quorate
from quorate._connection import Connection
from quorate._reader import identity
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
    rollout.until(revision=first, name=f"{socket.gethostname()}-{os.getpid()}", has_default_name=True, program="")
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


def test_a_reader_names_its_program(rollout: Rollout, member: Member) -> None:
    with quorate.connect(member.endpoint, timeout=PATIENCE, environ={"QUORATE_PROGRAM": "orders"}) as q:
        with q.config("/t", len, reader="a"):
            rollout.until(program="orders", has_default_name=False, executable="pytest", pulse=1)
        with q.config("/t", len, program="x" + "ä" * 64):
            eventually(lambda: any(each.program == "x" + "ä" * 63 for each in rollout.reports))


@pytest.mark.parametrize(
    ("module", "script", "executable"),
    [
        (None, "/srv/orders.py", "orders.py"),
        ("shop.orders.__main__", "/srv/shop/orders/__main__.py", "shop.orders"),
        ("__main__", "/srv/orders.pyz", "orders.pyz"),
        (None, "-c", ""),
    ],
)
def test_the_executable_is_not_the_interpreter(
    monkeypatch: pytest.MonkeyPatch, module: str | None, script: str, executable: str
) -> None:
    monkeypatch.setattr(sys.modules["__main__"], "__spec__", module and ModuleSpec(module, None))
    monkeypatch.setattr(sys, "argv", [script])
    assert identity(None, None).executable == executable


def test_acceptance_waits_for_callbacks_and_a_refusal_is_final(rollout: Rollout, q: quorate.Client) -> None:
    config, sizes, gate = q.config("/t", len), list[int](), threading.Semaphore()

    def apply(change: quorate.ConfigChange[int]) -> None:
        sizes.append(change.value)
        gate.acquire(timeout=PATIENCE)

    config.on_change(apply)
    config.refuse("there is no candidate")
    eventually(lambda: sizes == [0])
    rollout.offer(7, "1")
    eventually(lambda: sizes == [0, 1])
    rollout.offer(7)
    assert rollout.until(pulse=3).candidate_id == 0
    gate.release(10)
    rollout.until(candidate_id=7, candidate_fault="")

    config.refuse("too small")
    rollout.until(candidate_id=7, candidate_fault="too small")
    eventually(lambda: sizes == [0, 1, 0])
    rollout.offer(0)
    rollout.until(candidate_id=0, pulse=3)
    rollout.offer(7, "1")
    rollout.until(candidate_id=7, candidate_fault="too small")
    assert (config.candidate, sizes) == (False, [0, 1, 0])
    rollout.offer(8, "1")
    rollout.until(candidate_id=8, candidate_fault="")
    config.refuse("")
    rollout.until(candidate_id=8, candidate_fault="the program refuses it")


def test_an_exception_refuses_only_the_candidate_that_caused_it(rollout: Rollout, q: quorate.Client) -> None:
    config, began = q.config("/t", len), threading.Event()

    def apply(change: quorate.ConfigChange[int]) -> None:
        if not began.is_set():
            began.set()
            eventually(lambda: config.candidate)
            raise KeyError
        if change.value:
            sys.exit("hunter2")

    config.on_change(apply)
    assert began.wait(PATIENCE)
    rollout.offer(7, "1")
    assert rollout.until(candidate_id=7).candidate_fault == "a callback has raised SystemExit"


def test_a_coroutine_refuses_and_a_closed_loop_delays_nothing(rollout: Rollout, member: Member) -> None:
    async def main() -> quorate.aio.Client:
        q, sizes = await quorate.aio.connect(member.endpoint, timeout=PATIENCE), asyncio.Queue[int]()

        async def apply(change: quorate.ConfigChange[int]) -> None:
            await sizes.put(change.value)
            if change.value:
                raise ValueError("hunter2")

        (await q.config("/t", len)).on_change(apply)
        assert await sizes.get() == 0
        rollout.offer(7, "1")
        assert (await sizes.get(), await sizes.get()) == (1, 0)
        return q

    q = asyncio.run(asyncio.wait_for(main(), PATIENCE))
    rollout.until(candidate_id=7)
    faults = {each.candidate_fault for each in rollout.reports if each.candidate_id}
    assert faults == {"a callback has raised ValueError"}
    rollout.offer(8, "1")
    rollout.until(candidate_id=8, candidate_fault="")
    asyncio.run(q.close())


@pytest.mark.parametrize("closes_config", [False, True])
@pytest.mark.parametrize(
    ("end", "orderly"),
    [(MemoryError(), False), (SystemExit("fatal"), False), (SystemExit(1), False), (SystemExit(0), True)],
)
def test_a_program_that_fails_does_not_leave_in_good_order(
    rollout: Rollout, member: Member, end: BaseException, orderly: bool, closes_config: bool
) -> None:
    with contextlib.suppress(type(end)), quorate.connect(member.endpoint, timeout=PATIENCE) as q:
        config = q.config("/t", len)
        with config if closes_config else contextlib.nullcontext():
            rollout.offer(7, "1")
            rollout.until(candidate_id=7)
            raise end
    rollout.until(leaving=orderly)


def test_an_exit_with_an_unknown_code_is_not_orderly(rollout: Rollout, q: quorate.Client) -> None:
    q.config("/t", len)
    rollout.offer(7, "1")
    rollout.until(candidate_id=7)
    q._core().close_at_exit()
    assert not rollout.reports[-1].leaving


def test_a_fatal_exit_beside_the_task_with_the_client_is_not_orderly(rollout: Rollout, member: Member) -> None:
    async def main() -> None:
        async with quorate.aio.connect(member.endpoint, timeout=PATIENCE) as q:
            await q.config("/t", len)
            rollout.offer(7, "1")
            rollout.until(candidate_id=7)
            asyncio.get_running_loop().call_soon(sys.exit, "fatal")
            await asyncio.Event().wait()

    with pytest.raises(SystemExit):
        asyncio.run(main())
    assert not rollout.reports[-1].leaving
