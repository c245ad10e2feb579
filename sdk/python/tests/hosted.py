"""A WSGI application that opens its handles during its import."""

import importlib
import os

if os.environ.get("PATCH"):
    import gevent.monkey

    gevent.monkey.patch_all()

if os.environ.get("PATCH") == "grpc":
    importlib.import_module("grpc.experimental.gevent").init_gevent()

import asyncio
import json
from typing import Any

import quorate

q = quorate.connect(timeout=60)
q.register("hosted", "a", address="127.0.0.1", port=1, ttl=600, drain=0)
cache, config, service = q.cache("/size"), q.config("/size", int), q.service("hosted")
sizes = [0]
config.on_change(lambda change: sizes.append(change.value))


def app(_: object, respond: Any) -> list[bytes]:
    values = [cache.tree["/size"].text, config.value, sizes[-1], [each.id for each in service.instances]]
    with q.lock("hosted", ttl=600) as guard:
        guard.put("/hosted", "")
    # Django refuses its ORM while it sees a running loop.
    assert asyncio._get_running_loop() is None
    respond("200 OK", [])
    return [json.dumps([os.getpid(), *values]).encode()]
