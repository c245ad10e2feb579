"""Maps the JSON lines of the conformance suite to `quorate.aio`, or with `--plain` to `quorate`."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import quorate
from plants import plant

Json = dict[str, Any]

PLAIN = "--plain" in sys.argv
END = object()


def say(message: Json) -> None:
    print(json.dumps(message), flush=True)


async def call(function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
    """Calls a method that waits. Missing keywords get the library's defaults."""
    keywords = {name: value for name, value in keywords.items() if value is not None}
    return await (asyncio.to_thread(function, *arguments, **keywords) if PLAIN else function(*arguments, **keywords))


async def step(iterator: Any) -> Any:
    return await call(next if PLAIN else anext, iterator, END)


async def collect(iterator: Any) -> list[Any]:
    return await call(list, iterator) if PLAIN else [item async for item in iterator]


def seconds(request: Json, field: str) -> float | None:
    return request[field] / 1000 if field in request else None


def error_json(error: quorate.QuorateError) -> Json:
    return {"kind": error.kind.value, "reason": error.reason, "happened": error.happened.value, "message": str(error)}


def kv_json(kv: quorate.KeyValue | None) -> Json | None:
    numbers = ("create_revision", "mod_revision", "version", "lease_id")
    return (
        {"key": kv.key, "value": kv.value.hex(), **{name: str(getattr(kv, name)) for name in numbers}} if kv else None
    )


def leader_json(leader: quorate.Leader | None) -> Json:
    return {"leader": {"term": str(leader.term), "value": leader.value.hex()} if leader else None}


def changes_json(transaction: quorate.Changes) -> Json:
    changes = [
        {"kind": "put" if each.kv else "delete", "key": each.key, "value": each.kv.value.hex() if each.kv else ""}
        for each in transaction.changes
    ]
    return {"revision": str(transaction.revision), "changes": changes}


def compare_of(fields: Json) -> quorate.Compare:
    operand = bytes.fromhex(fields["operand"]) if fields["target"] == "value" else int(fields["operand"])
    return quorate.Compare(fields["key"], fields["target"], fields["relation"], operand)


def operation_of(fields: Json) -> quorate.Operation:
    if fields["op"] == "put":
        return quorate.Put(fields["key"], bytes.fromhex(fields["value"]))
    return quorate.Get(fields["key"]) if fields["op"] == "get" else quorate.Delete(fields["key"])


class Adapter:
    """Each method `op_NAME` serves one `op` of the protocol."""

    def __init__(self) -> None:
        self.client: Any = None
        self.handles: dict[int, Any] = {}
        self.calls: dict[int, asyncio.Task[None]] = {}
        self.readers: list[asyncio.Task[None]] = []
        self.write_ids: dict[int, quorate.WriteId | None] = {}

    async def serve(self) -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(200, "adapter"))
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            request = json.loads(line)
            self.calls[request["id"]] = asyncio.create_task(self.answer(request))
        if self.client:
            await call(self.client.close)
        await asyncio.gather(*self.calls.values(), *self.readers)

    async def answer(self, request: Json) -> None:
        try:
            answer = await getattr(self, f"op_{request['op']}")(request) or {}
        except quorate.QuorateError as error:
            self.write_ids[request["id"]] = error.write_id
            answer = {"error": error_json(error)}
        except asyncio.CancelledError:
            answer = {"cancelled": True}
        except Exception:
            logging.exception("the request %s has failed", request["id"])
            os._exit(1)
        say({"id": request["id"], **answer})
        del self.calls[request["id"]]

    def keep(self, handle: Any, events: Callable[[int], Coroutine[Any, Any, None]] | None = None) -> Json:
        """The task for the events starts after the answer, because nothing is awaited in between."""
        number = len(self.handles) + 1
        self.handles[number] = handle
        if events:
            self.readers.append(asyncio.create_task(events(number)))
        return {"handle": number}

    def keep_reading(self, handle: Any, iterator: Any, event: str, fields: Callable[[Any], Json]) -> Json:
        async def events(number: int) -> None:
            try:
                while (item := await step(iterator)) is not END:
                    say({"handle": number, "event": event, **fields(item)})
            except quorate.Closed:
                pass
            except quorate.QuorateError as error:
                say({"handle": number, "event": "error", "error": error_json(error)})

        return self.keep(handle, events)

    def keep_held(self, held: Any) -> Json:
        async def events(number: int) -> None:
            loop = asyncio.get_running_loop()
            held.on_lost(lambda _: loop.call_soon_threadsafe(say, {"handle": number, "event": "lost"}))

        return self.keep(held, events)

    def writer(self, request: Json) -> Any:
        return self.handles[request["guard"]] if "guard" in request else self.client

    async def op_connect(self, request: Json) -> None:
        self.client = await call(
            quorate.connect if PLAIN else quorate.aio.connect, timeout=seconds(request, "timeout_ms")
        )

    async def op_disconnect(self, _: Json) -> Json:
        await call(self.client.close)
        return {"leftovers": [thread.name for thread in threading.enumerate() if thread.name.startswith("quorate")]}

    async def op_get(self, request: Json) -> Json:
        return {"kv": kv_json(await call(self.client.get, request["key"]))}

    async def op_put(self, request: Json) -> Json:
        expect = request.get("expect")
        result = await call(
            self.writer(request).put,
            request["key"],
            bytes.fromhex(request["value"]),
            expect=int(expect) if expect and expect.isdigit() else expect,
            ttl=seconds(request, "ttl_ms"),
            lease=self.handles.get(request.get("lease", 0)),
            write_id=self.write_ids.get(request.get("repeat", -1)),
        )
        return {"revision": str(result.revision)}

    async def op_delete(self, request: Json) -> Json:
        result = await call(self.writer(request).delete, request["key"], subtree=request.get("subtree"))
        return {"deleted": result.deleted}

    async def op_range(self, request: Json) -> Json:
        return {"kvs": [kv_json(kv) for kv in await collect(self.client.scan(request["prefix"]))]}

    async def op_list(self, request: Json) -> Json:
        return {"names": [child.name for child in await collect(self.client.children(request["path"]))]}

    async def op_txn(self, request: Json) -> Json:
        then, otherwise = (map(operation_of, request[branch]) for branch in ("then", "otherwise"))
        when = map(compare_of, request["compares"])
        result = await call(self.writer(request).txn, when=when, then=then, otherwise=otherwise)
        kvs = [kv_json(kv) for kv in result.reads or ()]
        return {
            "succeeded": result.succeeded,
            "revision": str(result.revision),
            "replayed": result.replayed,
            "kvs": kvs,
        }

    async def op_lease(self, request: Json) -> Json:
        lease = await call(self.client.lease, seconds(request, "ttl_ms"))
        return {**self.keep_held(lease), "lease_id": str(lease.id)}

    async def claim(self, request: Json, function: Callable[..., Any], **keywords: Any) -> Json:
        ttl, wait = seconds(request, "ttl_ms"), seconds(request, "wait_ms")
        guard = await call(function, request["name"], ttl=ttl, wait=wait, **keywords)
        return {**self.keep_held(guard), "token": str(guard.token), "key": guard.key}

    async def op_lock(self, request: Json) -> Json:
        shared = request.get("mode") == "shared"
        return await self.claim(request, self.client.lock, shared=shared, permits=request.get("permits"))

    async def op_campaign(self, request: Json) -> Json:
        return await self.claim(request, self.client.campaign, value=bytes.fromhex(request["value"]))

    async def op_check(self, request: Json) -> None:
        self.handles[request["handle"]].check()

    async def op_proclaim(self, request: Json) -> None:
        await call(self.handles[request["handle"]].proclaim, bytes.fromhex(request["value"]))

    async def op_leader(self, request: Json) -> Json:
        return leader_json(await call(self.client.leader, request["name"]))

    async def op_observe(self, request: Json) -> Json:
        observation = await call(self.client.observe, request["name"])
        return self.keep_reading(observation, observation, "leader", leader_json)

    async def op_watch(self, request: Json) -> Json:
        start = int(request.get("start_revision", 0))
        watch = await call(self.client.watch, request["key"], scope=request["scope"], start_revision=start)
        return self.keep(watch) if request.get("unread") else self.keep_reading(watch, watch, "changes", changes_json)

    async def op_cache(self, request: Json) -> Json:
        cache = await call(self.client.cache, request["path"])
        resets = cache.tree.resets

        def fields(tree: quorate.Tree) -> Json:
            nonlocal resets
            before, resets = resets, tree.resets
            return {"revision": str(tree.revision), "reset": resets != before}

        return self.keep_reading(cache, cache.changes(), "changed", fields)

    async def op_snapshot(self, request: Json) -> Json:
        cache = self.handles[request["handle"]]
        tree = await call(cache.wait_until, int(request["min_revision"])) if "min_revision" in request else cache.tree
        return {"revision": str(tree.revision), "kvs": [kv_json(kv) for kv in tree.values()]}

    async def op_register(self, request: Json) -> Json:
        fields = {name: request.get(name) for name in ("address", "port", "tags", "zone", "weight")}
        ttl = seconds(request, "ttl_ms")
        registration = await call(self.client.register, request["service"], request["instance"], ttl=ttl, **fields)
        return self.keep_reading(registration, registration.changes(), "state", lambda state: {"state": state})

    async def op_report(self, request: Json) -> None:
        await call(self.handles[request["handle"]].report, request["health"])

    async def op_service(self, request: Json) -> Json:
        tags, zone = request.get("tags"), request.get("prefer_zone")
        return self.keep(await call(self.client.service, request["service"], tags=tags, prefer_zone=zone))

    async def op_instances(self, request: Json) -> Json:
        service = self.handles[request["handle"]]
        return {"ids": [instance.id for instance in service.instances], "following": service.following}

    async def op_pick(self, request: Json) -> Json:
        return {"ids": [self.handles[request["handle"]].pick().id for _ in range(request["count"])]}

    async def op_close(self, request: Json) -> None:
        await call(self.handles[request["handle"]].close)

    async def op_cancel(self, request: Json) -> None:
        if PLAIN:
            raise quorate.InvalidArgument("another thread cannot cancel a plain call")
        if task := self.calls.get(request["call"]):
            task.cancel()


if __name__ == "__main__":
    logging.basicConfig(format="%(relativeCreated)6d ms %(name)s: %(message)s")
    logging.getLogger("quorate").setLevel(logging.DEBUG)
    if fault := os.environ.get("QUORATE_PLANT"):
        plant(fault)
    asyncio.run(Adapter().serve())
