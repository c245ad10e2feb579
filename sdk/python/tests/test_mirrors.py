"""Copies of another cluster, and unexpected errors in caches, configurations and services."""

import queue
import sys
import threading
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import quorate
from quorate._runtime import Runtime
from quorate.testing import Member
from support import PATIENCE, eventually


def test_a_value_of_another_cluster_is_never_current(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def connect() -> quorate.Client:
        return quorate.connect(first.endpoint, timeout=PATIENCE, cache_dir=tmp_path, environ={})

    with Member() as first, Member() as second, connect() as q:
        q.put("/size", "1")
        config = q.config("/size", int)
        q.cache("/size").close()
        q.service("orders").close()
        second.kill()
        first.kill()
        second.endpoint = first.endpoint
        second.start()
        eventually(lambda: config.invalid)
        q.put("/size", "x")
        eventually(lambda: caplog.text.count("invalid configuration") == 2)
        assert (config.value, config.stale, caplog.text.count("another cluster")) == (1, True, 1)
        with connect() as late:
            with pytest.raises(quorate.InvalidConfig):
                late.config("/size", int)
            # The member has named its cluster, but serves no stream.
            with mock.patch("quorate._streams.Follower.start"), mock.patch.object(late._core().caller, "timeout", 0.01):
                with pytest.raises(quorate.Unavailable):
                    late.cache("/size")
                with pytest.raises(quorate.Unavailable):
                    late.service("orders")
        assert caplog.text.count("another cluster") == 4

        # An equal value makes the copy one of the new cluster.
        q.put("/size", "1")
        eventually(lambda: not config.stale)
        config.close()
        q.put("/size", "x")
        assert q.config("/size", int).value == 1


def test_a_configuration_outlasts_a_parser_that_exits(q: quorate.Client) -> None:
    config = q.config("/t", lambda tree: sys.exit() if len(tree) == 1 else len(tree))
    q.put("/t/a", "")
    eventually(lambda: config.invalid)
    q.put("/t/b", "")
    eventually(lambda: config.value == 2)


def test_streams_and_listeners_outlast_a_lack_of_threads(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    start, failing, sizes = Runtime.start_thread, {"quorate-stream", "quorate-callback"}, list[int]()

    def fail_once(runtime: Runtime, target: Any, name: str) -> None:
        if name in failing:
            failing.remove(name)
            raise RuntimeError("can't start new thread")
        start(runtime, target, name)

    monkeypatch.setattr(Runtime, "start_thread", fail_once)
    q.cache("/t").on_change(lambda tree: sizes.append(len(tree)))
    q.put("/t/a", "")
    eventually(lambda: 1 in sizes)


def test_a_listener_keeps_its_thread_until_the_close(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._callbacks._LINGER_S", 2 * PATIENCE)
    calls: queue.Queue[threading.Thread] = queue.Queue()
    with q.cache("/t") as cache:
        cache.on_change(lambda _: calls.put(threading.current_thread()))
        thread = calls.get(timeout=PATIENCE)
        for _ in range(3):
            q.put("/t/a", "")
            assert calls.get(timeout=PATIENCE) is thread
    thread.join(PATIENCE)
    assert not thread.is_alive()


def test_a_listener_gets_a_new_thread_after_a_pause(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._callbacks._LINGER_S", 0)
    calls: queue.Queue[threading.Thread] = queue.Queue()
    q.cache("/t").on_change(lambda _: calls.put(threading.current_thread()))
    first = calls.get(timeout=PATIENCE)
    first.join(PATIENCE)
    q.put("/t/a", "")
    assert calls.get(timeout=PATIENCE) is not first
