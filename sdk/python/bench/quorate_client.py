"""The plain form of Quorate's library."""

import threading
from collections.abc import Callable
from typing import Any

import quorate


def listen(handle: quorate.Cache | quorate.Service, listener: Callable[[Any], None]) -> None:
    """Leaves out the first call of `on_change`, which has the loaded state and no change."""
    loaded = threading.Event()
    handle.on_change(lambda state: listener(state) if loaded.is_set() else loaded.set())
    loaded.wait()


class Client:
    def __init__(self, endpoints: str) -> None:
        self._q = quorate.connect(endpoints)

    def put(self, key: str, value: bytes) -> None:
        self._q.put(key, value)

    def get(self, key: str) -> bytes:
        kv = self._q.get(key)
        return kv.value if kv else b""

    def lock(self, name: str) -> Callable[[], quorate.Guard]:
        return lambda: self._q.lock(name)

    def follow(self, path: str, saw: Callable[[object], None]) -> tuple[int, Callable[[], None]]:
        cache = self._q.cache(path)
        listen(cache, lambda tree: saw(tree[f"{path}/0"].text))
        return len(cache.tree) - (path in cache.tree), cache.close

    def resolve(self, service: str, saw: Callable[[object], None]) -> tuple[int, Callable[[], None]]:
        live = self._q.service(service)
        listen(live, lambda instances: saw(len(instances)))
        return len(live.instances), live.close

    def register(self, service: str, instance: str, address: str, port: int) -> Callable[[], None]:
        # The drain is only a pause after the deregistration, and the peer has none.
        return self._q.register(service, instance, address=address, port=port, drain=0).close

    def close(self) -> None:
        self._q.close()
