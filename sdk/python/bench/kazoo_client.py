"""kazoo, the usual client of ZooKeeper."""

import json
import threading
from collections.abc import Callable
from typing import Any

from kazoo.client import KazooClient
from kazoo.recipe.cache import TreeCache, TreeEvent


class Client:
    def __init__(self, endpoints: str) -> None:
        self._zk = KazooClient(hosts=endpoints)
        self._zk.start()

    def put(self, key: str, value: bytes) -> None:
        self._zk.set(key, value)

    def get(self, key: str) -> bytes:
        synced, read = self._zk.sync_async(key), self._zk.get_async(key)
        synced.get()
        value: bytes = read.get()[0]
        return value

    def lock(self, name: str) -> Callable[[], Any]:
        self._zk.ensure_path(name)
        # A `Lock` that is used again checks its directory only once.
        lock = self._zk.Lock(name)
        return lambda: lock

    def _cache(self, path: str, changed: Callable[[Any], None]) -> tuple[int, Callable[[], None]]:
        cache, loaded = TreeCache(self._zk, path), threading.Event()

        def listener(event: Any) -> None:
            if event.event_type == TreeEvent.INITIALIZED:
                loaded.set()
            elif loaded.is_set() and event.event_data:
                changed(cache)

        cache.listen(listener)
        cache.start()
        loaded.wait()
        return len(cache.get_children(path)), cache.close

    def follow(self, path: str, saw: Callable[[object], None]) -> tuple[int, Callable[[], None]]:
        return self._cache(path, lambda cache: saw(cache.get_data(f"{path}/0").data.decode()))

    def resolve(self, service: str, saw: Callable[[object], None]) -> tuple[int, Callable[[], None]]:
        # A `ChildrenWatch` would have the ids of the instances, but not their addresses.
        path = f"/bench/services/{service}"
        return self._cache(path, lambda cache: saw(len(cache.get_children(path))))

    def register(self, service: str, instance: str, address: str, port: int) -> Callable[[], None]:
        value = json.dumps({"address": address, "port": port}).encode()
        path = self._zk.create(f"/bench/services/{service}/{instance}", value, ephemeral=True)
        return lambda: self._zk.delete(path)

    def close(self) -> None:
        self._zk.stop()
        self._zk.close()
