"""The driver of Patroni. It calls the classes for the three APIs as a node does, but runs no PostgreSQL."""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from patroni.dcs import get_dcs

from holders import Recipe, serve

APIS = {
    "etcd3": {"host": os.environ["QUORATE_ENDPOINTS"]},
    "zookeeper": {"hosts": os.environ["ZOOKEEPER"]},
    "consul": {"host": os.environ["CONSUL_HTTP_ADDR"]},
}


class RefusedError(Exception):
    pass


def demand(result: object, step: str) -> None:
    """Patroni logs a refusal, and returns a false value."""
    if not result:
        raise RefusedError(step)


class Node:
    def __init__(self, api: str, name: str, path: str) -> None:
        namespace, scope = path.rsplit("/", 1)
        # No node renews its session while it waits for the next command, so the TTL outlasts a cell of the table.
        times = {"ttl": 120, "loop_wait": 10, "retry_timeout": 30}
        self.api = api
        self.dcs = get_dcs({"name": name, "namespace": namespace, "scope": scope, api: dict(APIS[api]), **times})

    def live_session(self) -> object:
        dcs: Any = self.dcs
        if self.api == "etcd3":
            return dcs._client.lease_keepalive(dcs._lease) and dcs._lease
        if self.api == "consul":
            return dcs._client.session.renew(dcs._session)["ID"]
        return dcs._client.exists("/") and dcs._client.client_id

    def promote(self, name: str, is_synchronous: bool) -> None:
        dcs = self.dcs
        dcs.get_cluster()
        demand(dcs.touch_member({"conn_url": f"postgres://{name}:5432/postgres", "state": "running"}), "member")
        demand(dcs.attempt_to_acquire_leader(), "leader")
        # On etcd's API, Patroni reads from a cache that a watch fills.
        while not (cluster := dcs.get_cluster()).leader:
            dcs.watch(None, 0.1)
        assert cluster.leader.name == name
        if is_synchronous:
            demand(dcs.write_sync_state(name, None, 0, version=cluster.sync.version), "sync")
        # These two also write lasting keys. A node goes on if that fails.
        demand(dcs.update_leader(cluster, ord(name[0])), "renewal")
        dcs.set_history_value(f'[[1, {ord(name[0])}, "no recovery target specified"]]')


@contextmanager
def primary(api: str, is_synchronous: bool, holder: str, path: str) -> Iterator[None]:
    node = Node(api, holder, path)
    session = node.live_session()
    try:
        node.promote(holder, is_synchronous)
    finally:
        assert session and node.live_session() == session
    yield
    demand(node.dcs.delete_leader(node.dcs.get_cluster().leader), "release")


logging.disable()
recipes: dict[str, Recipe] = {api: partial(primary, api, False) for api in APIS}
recipes |= {f"{api}-synchronous": partial(primary, api, True) for api in APIS}
serve(recipes, RefusedError, lambda: None)
