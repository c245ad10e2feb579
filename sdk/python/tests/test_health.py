"""The health, the address and the drain of a registration."""

from __future__ import annotations

import asyncio
import itertools
import json
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import grpc
import pytest

import quorate
from greeters import GreeterStub
from quorate._own_address import local_end
from quorate.testing import Member
from support import PATIENCE, eventually, run_new_example

QUICK: dict[str, Any] = {"port": 1, "health_interval": 0.01, "drain": 0}


def stored(q: quorate.Client, service: str, instance: str = "a") -> str:
    return kv.text if (kv := q.get(f"/services/{service}/{instance}")) else ""


def test_the_instance_follows_its_function(q: quorate.Client, caplog: pytest.LogCaptureFixture) -> None:
    function = mock.Mock(side_effect=OSError("postgres://app:hunter2@db"))
    with q.register("follows", "a", health=function, **QUICK), q.service("follows") as service:
        first = q.get("/services/follows/a")
        assert (service.instances, "has raised OSError" in stored(q, "follows")) == ((), True)
        calls = function.call_count
        eventually(lambda: function.call_count > calls + 3)
        assert (q.get("/services/follows/a"), caplog.text.count("hunter2")) == (first, 1)
        assert "hunter2" not in stored(q, "follows")

        def shows(result: object, health: list[str]) -> None:
            function.side_effect = lambda: result
            eventually(lambda: [each.health for each in service.instances] == health)

        for result, health in ((None, ["passing"]), (False, []), ("warning", ["warning"]), (True, ["passing"])):
            shows(result, health)
        for unknown in (0, 1, "CRITICAL", (False, "hunter2")):
            shows(unknown, [])
            assert '"the health function has returned an unknown result"' in stored(q, "follows")
            shows("passing", ["passing"])
    eventually(lambda: all(each.name != "quorate-health" for each in threading.enumerate()))


def test_a_hung_function_is_critical_and_blocks_nothing(member: Member, q: quorate.Client) -> None:
    returns = threading.Event()
    function = mock.Mock(side_effect=lambda: returns.wait(2 * PATIENCE))
    with member.connect() as client:
        client.register("hangs", "a", health=function, health_timeout=0.05, background=True, **QUICK)
        eventually(lambda: "the health function has not returned within 0.05s" in stored(q, "hangs"))
    assert (stored(q, "hangs"), function.call_count) == ("", 1)
    returns.set()


@pytest.mark.parametrize("wrapped", [False, True])
def test_a_coroutine_runs_on_the_callers_loop_and_is_cancelled(member: Member, wrapped: bool) -> None:
    async def main() -> None:
        hangs, loops = True, set()

        async def check() -> None:
            loops.add(asyncio.get_running_loop())
            if hangs:
                await asyncio.Event().wait()

        async with member.connect_aio() as q:
            await q.register(
                "cancels", "a", health=(lambda: check()) if wrapped else check, health_timeout=0.3, **QUICK
            )
            service = await q.service("cancels")
            assert not service.instances
            hangs = False
            await asyncio.to_thread(eventually, lambda: service.instances)
        assert loops == {asyncio.get_running_loop()}

    asyncio.run(main())


def test_a_standby_takes_over_with_its_own_health(member: Member, q: quorate.Client) -> None:
    holder = q.register("standby", "a", **QUICK)
    before = stored(q, "standby")
    with member.connect() as other:
        other.register("standby", "a", health=lambda: False, **QUICK).report("warning")
        assert stored(q, "standby") == before
        holder.close()
        eventually(lambda: "has returned False" in stored(q, "standby"))


def test_checks_reach_the_member(q: quorate.Client) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        authority, database = f"127.0.0.1:{listener.getsockname()[1]}", mock.Mock()
        me = run_new_example("ping_database", q=q, quorate=quorate, database=database, authority=authority)["me"]
        assert (me.address, authority in stored(q, "orders", "orders-1")) == ("127.0.0.1", True)
        database.execute.assert_called_with("SELECT 1")
        me.close()
    with pytest.raises(quorate.InvalidArgument, match="exactly one"):
        q.register("checks", "a", port=1, checks=[quorate.Check(tcp=authority, ttl=1)])


def test_a_passing_function_does_not_vouch_for_checks(member: Member, q: quorate.Client) -> None:
    function = mock.Mock(return_value=True)
    with socket.socket() as deaf, member.connect() as other:
        deaf.bind(("127.0.0.1", 0))
        checks = [quorate.Check(tcp=f"127.0.0.1:{deaf.getsockname()[1]}", interval=600)]
        holder = q.register("vouches", "a", health=function, checks=checks, **QUICK)
        assert not q.service("vouches").instances
        for result in (False, True, False):
            function.return_value = result
            eventually(lambda: ("has returned False" in stored(q, "vouches")) is not function.return_value)
        # The registration restores a deleted instance, whose checks have not passed either.
        function.return_value = True
        eventually(lambda: "has returned False" not in stored(q, "vouches"))
        q.delete("/services/vouches/a")
        holder.report("passing")
        assert (bool(stored(q, "vouches")), q.service("vouches").instances) == (True, ())
        function.return_value = False
        eventually(lambda: "has returned False" in stored(q, "vouches"))
        # A worker that takes over replaces the last result of its predecessor.
        standby = other.register("vouches", "a", health=lambda: True, checks=checks, **QUICK)
        holder.close()
        eventually(lambda: standby.state == "registered" and "has returned False" not in stored(q, "vouches"))


def test_only_a_report_renews_a_ttl_check(q: quorate.Client) -> None:
    service = q.service("renews")
    with q.register("renews", "a", checks=[quorate.Check(ttl=600)], **QUICK) as me:
        assert not q.service("renews").instances
        me.report("passing")
        eventually(lambda: service.instances)
    with pytest.raises(quorate.InvalidArgument, match="cannot be combined; remove the TTL check"):
        q.register("renews", "b", checks=[quorate.Check(ttl=600)], health=lambda: True, background=True, **QUICK)


def test_the_instance_has_the_worse_of_report_and_function() -> None:
    function = mock.Mock(return_value="passing")

    def gives(result: str) -> None:
        function.return_value, calls = result, function.call_count
        eventually(lambda: function.call_count > calls + 1)

    with Member() as member, member.connect() as q, q.register("worse", "a", health=function, **QUICK) as me:
        me.report("critical", "by hand")
        reported = q.get("/services/worse/a")
        assert "by hand" in stored(q, "worse")
        for result in ("critical", "passing", "warning"):
            gives(result)
        assert q.get("/services/worse/a") == reported
        member.kill()
        eventually(lambda: me.state == "interrupted")
        member.start()
        eventually(lambda: me.state == "registered")
        assert "by hand" in stored(q, "worse")
        me.report("passing")
        assert [each.health for each in q.service("worse").instances] == ["warning"]


@pytest.mark.parametrize("address", [None, "0.0.0.0", "::"])
def test_the_own_address_is_found(q: quorate.Client, address: str | None) -> None:
    with q.register("found", "a", address=address, **QUICK) as me:
        assert me.address == json.loads(stored(q, "found"))["address"] == "127.0.0.1"


def test_a_program_beside_a_member_takes_the_route_to_its_public_address(q: quorate.Client, member: Member) -> None:
    routes = mock.Mock(side_effect=[local_end(member.endpoint), "192.0.2.7"])
    with (
        mock.patch("quorate._own_address.local_end", routes),
        mock.patch("quorate._discovery.is_gone", return_value=False),
        q.register("beside", "a", **QUICK) as me,
    ):
        assert (me.address, routes.call_args_list) == ("192.0.2.7", [mock.call(member.endpoint)] * 2)


def test_only_a_found_address_that_the_host_has_lost_is_found_again() -> None:
    with Member() as member, member.connect() as q:
        with mock.patch("quorate._own_address.local_end", return_value="192.0.2.7"):
            moved = q.register("moves", "moved", **QUICK)
        kept, named = q.register("moves", "kept", **QUICK), q.register("moves", "named", address="192.0.2.7", **QUICK)
        assert moved.address == "192.0.2.7"
        with mock.patch("quorate._own_address.local_end", return_value="192.0.2.8"):
            member.kill()
            eventually(lambda: all(each.state != "registered" for each in (moved, kept, named)))
            member.start()
            eventually(lambda: all(each.state == "registered" for each in (moved, kept, named)))
            eventually(lambda: "192.0.2.8" in stored(q, "moves", "moved"))
        assert [each.address for each in (moved, kept, named)] == ["192.0.2.8", "127.0.0.1", "192.0.2.7"]


def test_a_heartbeat_replaces_a_lost_address_but_never_by_loopback(q: quorate.Client) -> None:
    route, answers = mock.Mock(return_value="192.0.2.7"), threading.Event()
    gone = mock.Mock(return_value=False)
    with (
        mock.patch("quorate._own_address.local_end", route),
        mock.patch("quorate._discovery.is_gone", gone),
        q.register("beats", "a", ttl=3, **QUICK) as me,
        mock.patch.object(me._resource, "received", wraps=me._resource.received) as received,
    ):
        first = q.get("/services/beats/a")

        def keeps_its_address(result: Callable[[str], object]) -> None:
            route.reset_mock()
            route.side_effect, gone.side_effect = result, lambda address: address == "192.0.2.7"
            eventually(lambda: route.called)
            beats = received.call_count
            eventually(lambda: received.call_count > beats + 1)
            assert (me.address, q.get("/services/beats/a")) == ("192.0.2.7", first)

        keeps_its_address(lambda _: "127.0.0.1")
        keeps_its_address(mock.Mock(side_effect=OSError("no route")))
        # A lookup that hangs stops no heartbeat.
        keeps_its_address(lambda _: answers.wait(PATIENCE) and "192.0.2.8")
        answers.set()
        eventually(lambda: "192.0.2.8" in stored(q, "beats"))
        moved = q.get("/services/beats/a")
        assert first
        assert moved
        assert (me.address, moved.lease_id, moved.version) == ("192.0.2.8", first.lease_id, 2)


def test_a_background_registration_finds_its_address_after_an_outage() -> None:
    with Member() as member, member.connect() as q:
        member.kill()
        # Neither of them may wait for its drain before it was confirmed.
        q.register("outage", "b", port=1, background=True, drain=600).close()
        me = q.register("outage", "a", background=True, **QUICK)
        assert me.address is None
        member.start()
        eventually(lambda: (me.state, me.address) == ("registered", "127.0.0.1"))


def test_a_closing_client_still_works_during_its_drain(member: Member, q: quorate.Client) -> None:
    client = member.connect()
    me = client.register("drains", "a", port=1, drain=600)
    guard = client.lock("/t/held")
    runtime = client._core().runtime
    with ThreadPoolExecutor() as pool, mock.patch("quorate._core.asyncio", wraps=asyncio) as patched:
        # The test ends the drain itself.
        patched.sleep = lambda _: asyncio.sleep(0.01)
        closing = pool.submit(client.close)
        try:
            eventually(lambda: not stored(q, "drains") and not runtime.cleanups)
            with client.lock("/t/new") as new:
                new.put("/t/key", "1")
            assert (guard.lost, closing.done()) == (False, False)
            assert (drained_at := runtime.drained_at) - time.monotonic() > 500
            # The program's own `close` joins that drain.
            me._resource._drained_at = 0
            pool.submit(me.close).result(PATIENCE)
            assert runtime.drained_at == drained_at
        finally:
            runtime.drained_at = 0
        closing.result(PATIENCE)
    assert guard.lost


def test_a_rolling_restart_of_grpc_workers_loses_no_call(q: quorate.Client) -> None:
    executed: list[str] = []
    numbers, done = itertools.count(), threading.Event()

    def hello(request: str, _: object) -> str:
        executed.append(request)
        return request

    def start_worker() -> Callable[[], object]:
        handlers = {"Hello": grpc.unary_unary_rpc_method_handler(hello, bytes.decode, str.encode)}
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("test.Greeter", handlers)])
        stopping, count = threading.Event(), len(service.instances)
        names = {"q": q, "server": server, "stopping": stopping, "host": "127.0.0.1", "socket": socket}
        running = pool.submit(run_new_example, "stopping.wait()", **names)
        stoppings.append(stopping)
        eventually(lambda: running.done() or len(service.instances) > count)

        def stop() -> None:
            stopping.set()
            running.result(PATIENCE)

        return stop

    def load() -> None:
        while not done.is_set():
            stub.Hello(str(next(numbers)), PATIENCE)

    service, stub = q.service("greeter"), GreeterStub(q.grpc_channel("greeter"))
    stoppings = [done]
    with ThreadPoolExecutor(16) as pool:
        try:
            workers = [start_worker(), start_worker()]
            callers = [pool.submit(load) for _ in range(4)]
            for stop in workers:
                stop()
                start_worker()
            done.set()
            assert [each.exception(PATIENCE) for each in callers] == [None] * 4
        finally:
            for each in stoppings:
                each.set()
    assert sorted(map(int, executed)) == list(range(next(numbers))) != []
