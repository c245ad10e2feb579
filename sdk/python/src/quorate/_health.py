"""The health of a registration: the checks that members run, and the program's own function.

The function never runs on the client's loop, and never twice at once. A note has no text of an exception.
"""

from __future__ import annotations

import asyncio
import inspect
import queue
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from quorate._callbacks import check_function
from quorate._errors import InvalidArgument
from quorate._io import ASYNC, INTERRUPTS, Io, log, post, start_task
from quorate._runtime import Job
from quorate._secrecy import Secrecy
from quorate._traces import leave_trace
from quorate._types import Duration, Health, to_millis, to_seconds
from quorate._wire.discovery_pb2 import HealthCheck


@dataclass(frozen=True, kw_only=True)
class Check:
    """A check that the members run. Pass exactly one of `http`, `tcp`, `grpc` and `ttl`.

    Attributes:
        http: A URL to GET. The status 2xx is passing, 429 is a warning, and all others are critical.
        tcp: A "host:port" to connect to.
        grpc: The "host:port" or "host:port/service" of a server with `grpc.health.v1`.
        ttl: The program must call `Registration.report` at least this often. It cannot also have a health function.
        interval: The time between two checks. The default is 10 s.
        timeout: The limit of one check. The default is 5 s, or a shorter interval.
        passes: The number of successes in a row that make the check passing. The default is 1.
        failures: The number of failures in a row that make it critical. The default is 3.
        tls_skip_verify: Accept any certificate.
        tls_server_name: The name in the certificate, if it is not the host of the check.
        grpc_tls: A `grpc` check uses TLS.
    """

    http: str | None = None
    tcp: str | None = None
    grpc: str | None = None
    ttl: Duration | None = None
    interval: Duration | None = None
    timeout: Duration | None = None
    passes: int | None = None
    failures: int | None = None
    tls_skip_verify: bool = False
    tls_server_name: str = ""
    grpc_tls: bool = False


def to_check(check: Check, position: int, *, has_function: bool) -> HealthCheck:
    if not isinstance(check, Check) or [check.http, check.tcp, check.grpc, check.ttl].count(None) != 3:
        raise InvalidArgument("each check must be a quorate.Check with exactly one of http, tcp, grpc and ttl")
    if has_function and check.ttl is not None:
        raise InvalidArgument(
            "a health function and a TTL check cannot be combined; remove the TTL check, "
            "because the lease and the function's timeout already notice a hung program"
        )
    fields = dict(vars(check))
    for name in ("ttl", "interval", "timeout"):
        if (duration := fields.pop(name)) is not None:
            fields[f"{name}_ms"] = to_millis(to_seconds(duration, f"the {name} of a check"))
    # With an id, a renewal touches only its check, and cannot overwrite a newer health.
    return HealthCheck(id="" if check.ttl is None else f"ttl-{position}", **fields)


def _judge(call: Job[object], secrecy: Secrecy) -> tuple[Health, str, str]:
    """Returns the health, the note for the cluster, and further text for the local log."""
    if (error := call.exception()) is not None:
        return "critical", f"the health function has raised {type(error).__name__}", secrecy.message_of(error)
    result = call.result()
    if result is None or result is True or (isinstance(result, str) and result == "passing"):
        return "passing", "", ""
    if result is False:
        return "critical", "the health function has returned False", ""
    for health in ("warning", "critical"):
        if isinstance(result, str) and result == health:
            return health, f"the health function has returned {health}", ""
    return "critical", "the health function has returned an unknown result", f" of the type {type(result).__name__}"


class HealthFunction:
    """A plain function has one thread for all calls, so it can keep a connection that belongs to a thread."""

    def __init__(self, io: Io, function: Callable[[], object], interval: float, timeout: float) -> None:
        check_function(io, function, "health function")
        self._function, self._interval, self._timeout = function, interval, timeout
        self._loop = None if io.blocks else asyncio.get_running_loop()
        self._calls: queue.SimpleQueue[Job[object] | None] = queue.SimpleQueue()
        self._has_thread = False
        self._cancelled: Job[object] | None = None

    async def follow(self, label: str, secrecy: Secrecy, took: Callable[[Health, str], None]) -> None:
        """Runs on the client's loop until it is cancelled. `took` gets the first result, and each changed one."""
        last: tuple[Health, str] | None = None
        call: Job[object] = Job()
        try:
            while True:
                call = Job()
                self._begin(call)
                in_time = await call.wait(ASYNC, self._timeout)
                late = f"the health function has not returned within {self._timeout:g}s"
                health, note, detail = _judge(call, secrecy) if in_time else ("critical", late, "")
                if (health, note) != last:
                    if last or note:
                        log.warning("%s is %s%s%s", label, health, note and f": {note}", detail)
                    last = health, note
                    took(health, note)
                if not in_time:
                    # A late result does not count, or a function that is always slow would flap.
                    self._cancel(call)
                    await call.wait(ASYNC, None)
                await asyncio.sleep(self._interval)
        finally:
            self._cancel(call)
            self._calls.put(None)

    def _cancel(self, call: Job[object]) -> None:
        if self._loop and not call.done():
            self._cancelled = call
            post(self._loop, lambda: call.task and call.task.cancel())

    def _begin(self, call: Job[object]) -> None:
        if inspect.iscoroutinefunction(self._function):
            self._on_loop(call, self._function)
            return
        try:
            if not self._has_thread:
                # `close` would wait for a thread of the runtime, and this one may hang.
                threading.Thread(target=self._serve, name="quorate-health", daemon=True).start()
                self._has_thread = True
            self._calls.put(call)
        except RuntimeError as error:
            call.set_exception(error)

    def _serve(self) -> None:
        leave_trace()
        while call := self._calls.get():
            self._call_plain(call)

    def _call_plain(self, call: Job[object]) -> None:
        try:
            result = self._function()
            if inspect.isawaitable(result) and not self._loop:
                raise TypeError("an awaitable as the result needs quorate.aio")
        except BaseException as error:
            call.set_exception(error)
            return
        if inspect.isawaitable(result):
            self._on_loop(call, lambda: result)
        else:
            call.set_result(result)

    def _on_loop(self, call: Job[object], begin: Callable[[], Awaitable[Any]]) -> None:
        async def main() -> None:
            try:
                call.set_result(await begin())
            except INTERRUPTS:
                raise
            except BaseException as error:
                call.set_exception(error)

        def ended(_: object) -> None:
            if not call.done():
                call.set_exception(asyncio.CancelledError())

        def start() -> None:
            call.task = start_task(main())
            call.task.add_done_callback(ended)
            # A plain function may return its coroutine after the timeout.
            if self._cancelled is call:
                post(call.task.get_loop(), call.task.cancel)

        assert self._loop
        post(self._loop, start)
