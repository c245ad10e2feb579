"""The driver of kazoo. It also runs with Debian's Python and kazoo."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from kazoo.client import KazooClient
from kazoo.exceptions import ZookeeperError

from holders import serve

clients = {holder: KazooClient(os.environ["ZOOKEEPER"], timeout=60) for holder in ("ann", "bob")}
for client in clients.values():
    client.start()
sessions = [client.client_id for client in clients.values()]


@contextmanager
def lock(holder: str, path: str) -> Iterator[None]:
    """`Election` is this lock around a function."""
    with clients[holder].Lock(path, holder):
        yield


@contextmanager
def semaphore(holder: str, path: str) -> Iterator[None]:
    with clients[holder].Semaphore(path, holder, max_leases=1):
        yield


@contextmanager
def party(holder: str, path: str) -> Iterator[None]:
    member = clients[holder].Party(path, holder)
    member.join()
    yield
    assert member.leave()


def check_sessions() -> None:
    for client in clients.values():
        client.exists("/")
    assert [client.client_id for client in clients.values()] == sessions


serve({"lock": lock, "semaphore": semaphore, "party": party}, ZookeeperError, check_sessions)
