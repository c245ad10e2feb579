import queue
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate._calls import Caller
from quorate._connection import unusable
from quorate.testing import Member
from support import PATIENCE, eventually, until_contenders


def test_a_watch_survives_a_timeout_and_ends_its_loop_at_close(q: quorate.Client) -> None:
    with ThreadPoolExecutor() as pool, q.watch("/t/a") as watch:
        with pytest.raises(TimeoutError):
            watch.next(timeout=0)
        q.put("/t/a", "1")
        assert watch.next(PATIENCE).changes == (quorate.Change("/t/a", q.get("/t/a")),)
        rest = pool.submit(list, watch)
    assert rest.result() == []


def test_a_reader_that_was_far_behind_misses_nothing(q: quorate.Client) -> None:
    with q.watch("/t/a") as watch, q.watch("/t/b") as marker:
        revisions = [q.put("/t/a", b"x" * 1_000_000).revision for _ in range(8)]
        q.put("/t/b", "")
        marker.next(PATIENCE)
        assert [watch.next(PATIENCE).revision for _ in revisions] == revisions


def test_streams_outlast_a_time_with_the_wrong_certificate(
    q: quorate.Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def refuse(*_: object) -> None:
        raise unusable("the certificate has expired")

    watch, leaders = q.watch("/t/a"), q.observe("/t/election")
    assert leaders.next(PATIENCE) is None
    monkeypatch.setattr(Caller, "_check_member", refuse)
    q._core().caller.endpoints.take().close()
    eventually(lambda: all(f"{stream} was refused" in caplog.text for stream in ("Watch", "Observe")))
    monkeypatch.undo()
    assert q.put("/t/a", "").revision == watch.next(PATIENCE).revision
    with q.campaign("/t/election"):
        assert leaders.next(PATIENCE)


def test_a_tree_never_changes(q: quorate.Client) -> None:
    q.put("/t/a", "1")
    with q.cache("/t") as cache:
        before = cache.tree
        after = cache.wait_until(q.put("/t/a", "2").revision)
        assert (before["/t/a"].text, after["/t/a"].text) == ("1", "2")
        assert cache.get("/t/a") == after["/t/a"]
        with pytest.raises(quorate.Unavailable, match="has not reached"):
            cache.wait_until(after.revision + 1000, timeout=0)
    with pytest.raises(quorate.Closed):
        cache.get("/t/a")


def test_a_callback_may_block_raise_and_use_the_client(q: quorate.Client, caplog: pytest.LogCaptureFixture) -> None:
    seen: queue.Queue[list[str]] = queue.Queue()
    go_on = threading.Event()

    def callback(tree: quorate.Tree) -> None:
        q.get("/t/a")
        seen.put(list(tree))
        go_on.wait()
        if not tree:
            raise ValueError("from the callback")

    cache = q.cache("/t")
    cache.on_change(callback)
    assert seen.get(timeout=PATIENCE) == []
    q.put("/t/b", "")
    cache.wait_until(q.put("/t/a", "").revision)
    go_on.set()
    assert seen.get(timeout=PATIENCE) == ["/t/a", "/t/b"]
    assert "from the callback" in caplog.text


def test_a_service_yields_its_states(q: quorate.Client) -> None:
    service = q.service("orders", tags="v2")
    states = service.changes()
    assert next(states) == ()
    with pytest.raises(quorate.NoInstances, match="orders"):
        service.pick()
    with q.register(
        "orders", "a", address="::1", port=80, tags=["v2"], metadata={"build": "7"}, drain=0
    ) as registration:
        [instance] = next(states)
        assert (instance.authority, instance.metadata, registration.state) == ("[::1]:80", {"build": "7"}, "registered")
    assert next(states) == ()


def test_close_ends_waits_and_leaves_no_thread_or_file(q: quorate.Client, member: Member) -> None:
    def files() -> int:
        return len(list(Path("/dev/fd").iterdir()))

    q.lock("/t/lock", ttl=600)
    # The first watch starts the threads of the rival's stream.
    q.watch("/t/a")
    threads, files_before = threading.active_count(), files()
    with ThreadPoolExecutor() as pool:
        with member.connect() as client:
            client.cache("/t").on_change(lambda _: None)
            client.register("orders", "a", address="h", port=1, ttl=600, drain=0)
            waits: list[Future[Any]] = [
                pool.submit(client.lock, "/t/lock", ttl=600),
                pool.submit(client.watch("/t/a").next),
            ]
            until_contenders(q, "/t/lock", 2)
        assert all(isinstance(wait.exception(PATIENCE), quorate.Closed) for wait in waits)
    eventually(lambda: threading.active_count() <= threads and files() <= files_before)
    until_contenders(q, "/t/lock", 1)
    assert q.get("/services/orders/a") is None
    for call in (client.get, client.lock, client.cache):
        with pytest.raises(quorate.Closed):
            call("/t/a")
    client.close()
