"""Maps the JSON lines of the conformance suite to `quorate.aio`, or with `--plain` to `quorate`."""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from typing import Any

import quorate
from forms import Json, changes_json, check_of, compare_of, error_json, kv_json, leader_json, operation_of, seconds
from health import SECRET, HealthMode
from modes import END, PLAIN, call, collect, leave, on_thread, step
from plants import plant
from quorate.testing import Member
from traces import ended_spans, record_spans, within
from usage import measure


def say(message: Json) -> None:
    print(json.dumps(message), flush=True)


@dataclass
class Settings:
    name: str
    size: int
    secret: str | None = None
    sealed: quorate.SealedText | None = None


class WorkFailed(Exception):
    pass


class Work:
    """The work of a job. Unless it `waits` for `finish`, it returns at once."""

    def __init__(self, number: int, client: Any, *, waits: bool) -> None:
        self.number, self.client, self.waits = number, client, waits
        self.loop = asyncio.get_running_loop()
        self.announced = asyncio.Event()
        # The requests `write` and `finish`.
        self.orders: asyncio.Queue[Json] = asyncio.Queue()
        self.function = self.run_plain if PLAIN else self.run

    def emit(self, event: str, **fields: Any) -> None:
        say({"handle": self.number, "event": event, **fields})

    async def run(self, guard: Any, slot: int | None = None) -> None:
        await self.announced.wait()
        self.emit("began", token=str(guard.token), **({} if slot is None else {"slot": str(slot)}))
        if PLAIN and self.waits:
            guard.on_lost(lambda _: self.loop.call_soon_threadsafe(self.emit, "cancelled"))
        while self.waits:
            try:
                order = await self.orders.get()
                if order["op"] == "write":
                    await self.write(guard, order)
                elif order.get("fail"):
                    raise WorkFailed(SECRET)
                else:
                    return
            except asyncio.CancelledError:
                self.emit("cancelled")

    async def write(self, guard: Any, order: Json) -> None:
        # Each `write` needs an outcome, so a signal does not cancel the put.
        put = asyncio.ensure_future(call((guard if order.get("fenced") else self.client).put, order["key"], "1"))
        while not put.done():
            try:
                await asyncio.wait([put])
            except asyncio.CancelledError:
                self.emit("cancelled")
        if error := put.exception():
            self.emit("failed")
            raise WorkFailed("the work could not write") from None if order.get("hide") else error
        self.emit("wrote")

    def run_plain(self, *arguments: Any) -> None:
        asyncio.run_coroutine_threadsafe(self.run(*arguments), self.loop).result()


class Listener:
    """The handle of `states`."""

    closed = False

    def close(self) -> None:
        self.closed = True


class Adapter:
    """Each method `op_NAME` serves one `op` of the protocol."""

    def __init__(self) -> None:
        self.client: Any = None
        self.handles: dict[int, Any] = {}
        self.calls: dict[int, asyncio.Task[None]] = {}
        self.readers: set[asyncio.Task[None]] = set()
        self.closed: set[int] = set()
        self.numbers = itertools.count(1)
        self.works: dict[int, Work] = {}
        self.http: dict[int, Any] = {}
        self.healths: dict[int, HealthMode] = {}
        self.write_ids: dict[int, quorate.WriteId | None] = {}

    async def serve(self) -> None:
        loop, stdin = asyncio.get_running_loop(), ThreadPoolExecutor(1, "adapter")
        while line := await loop.run_in_executor(stdin, sys.stdin.buffer.readline):
            request = json.loads(line)
            self.calls[request["id"]] = asyncio.create_task(self.answer(request))
        for work in self.works.values():
            work.waits = False
            work.orders.put_nowait({"op": "finish"})
        for http in self.http.values():
            await call(http.close if PLAIN else http.aclose)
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
        number = next(self.numbers)
        self.handles[number] = handle
        if events:
            self.start(events(number))
        return {"handle": number}

    def start(self, events: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(events)
        self.readers.add(task)
        task.add_done_callback(self.forget_reader)

    def forget_reader(self, task: asyncio.Task[None]) -> None:
        # A task that has failed stays, so that the adapter fails at its end.
        if task.cancelled() or not task.exception():
            self.readers.discard(task)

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

    async def op_spans(self, _: Json) -> Json:
        return {"spans": ended_spans()}

    async def op_connect(self, request: Json) -> None:
        if request.get("traced"):
            record_spans()
        self.client = await call(
            quorate.connect if PLAIN else quorate.aio.connect,
            timeout=seconds(request, "timeout_ms"),
            shutdown_wait=seconds(request, "shutdown_wait_ms"),
        )

    async def op_disconnect(self, _: Json) -> Json:
        await call(self.client.close)
        return {"leftovers": [thread.name for thread in threading.enumerate() if thread.name.startswith("quorate")]}

    async def op_get(self, request: Json) -> Json:
        return {"kv": kv_json(await call(self.client.get, request["key"]))}

    async def op_put(self, request: Json) -> Json:
        expect = request.get("expect")
        result = await call(
            within(request, self.writer(request).put),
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
        guard = await call(within(request, function), request["name"], ttl=ttl, wait=wait, **keywords)
        return {**self.keep_held(guard), "token": str(guard.token), "key": guard.key}

    async def op_lock(self, request: Json) -> Json:
        shared = request.get("mode") == "shared"
        fields = {name: request.get(name) for name in ("permits", "owner", "reentrant")}
        delay = seconds(request, "lock_delay_ms")
        return await self.claim(request, self.client.lock, shared=shared, lock_delay=delay, **fields)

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
        return {"revision": str(tree.revision), "kvs": [kv_json(kv) for kv in tree.values()], "stale": cache.stale}

    async def op_register(self, request: Json) -> Json:
        fields = {name: request.get(name) for name in ("address", "port", "tags", "zone", "weight", "background")}
        fields |= {name: seconds(request, f"{name}_ms") for name in ("ttl", "health_interval", "health_timeout")}
        fields |= {"drain": seconds(request, "drain_ms") or 0, "checks": list(map(check_of, request.get("checks", ())))}
        if health := HealthMode(request["health"]) if "health" in request else None:
            fields["health"] = health.run_plain if PLAIN else health.run
        registration = await call(self.client.register, request["service"], request["instance"], **fields)
        answer = self.keep_reading(registration, registration.changes(), "state", lambda state: {"state": state})
        if health:
            self.healths[answer["handle"]] = health
        return answer

    async def op_set_health(self, request: Json) -> None:
        self.healths[request["handle"]].set(request["health"])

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

    async def op_report_failure(self, request: Json) -> None:
        service = self.handles[request["handle"]]
        service.report_failure(next(each for each in service.instances if each.id == request["instance"]))

    async def op_services(self, _: Json) -> Json:
        return {"names": await collect(self.client.services())}

    async def op_http(self, request: Json) -> Json:
        # Few cases need these, and their import is slow.
        import httpx

        from quorate.httpx import AsyncTransport, Transport

        service = self.handles[number := request["handle"]]
        if number not in self.http:
            kinds: Any = (httpx.Client, Transport) if PLAIN else (httpx.AsyncClient, AsyncTransport)
            # No case uses HTTPS, and loading the CA certificates is slow.
            self.http[number] = kinds[0](transport=kinds[1](service, verify=False), timeout=None)
        url = f"http://{service.name}{request['path']}"
        try:
            response = await call(self.http[number].request, request["method"], url, content=request.get("body"))
        except httpx.HTTPError as error:
            raise quorate.Unavailable(repr(error)) from error
        return {"status": response.status_code, "body": response.text}

    async def op_state(self, _: Json) -> Json:
        return {"state": self.client.state}

    async def op_states(self, _: Json) -> Json:
        listener, last, loop = Listener(), self.client.state, asyncio.get_running_loop()
        answer = self.keep(listener)

        def changed(state: str) -> None:
            nonlocal last
            if state != last and not listener.closed:
                last = state
                loop.call_soon_threadsafe(say, {**answer, "event": "state", "state": state})

        self.client.on_state(changed)
        return answer

    async def op_config(self, request: Json) -> Json:
        config = await call(self.client.config, request["path"], Settings, reader=request.get("reader"))
        answer, loop = self.keep(config), asyncio.get_running_loop()

        def emit(event: str, **fields: Any) -> None:
            loop.call_soon_threadsafe(say, {**answer, "event": event, **fields})

        config.on_change(lambda new: emit("changed", revision=str(new.revision), keys=new.keys, **asdict(new.value)))
        config.on_invalid(lambda error: emit("invalid", keys=error.keys))
        return answer

    async def op_value(self, request: Json) -> Json:
        config = self.handles[request["handle"]]
        return {"stale": config.stale, "candidate": config.candidate, **asdict(config.value)}

    def new_work(self, *, waits: bool) -> Work:
        work = Work(next(self.numbers), self.client, waits=waits)
        self.works[work.number] = work
        return work

    def keep_job(self, work: Work, outcome: Coroutine[Any, Any, bool | None]) -> Json:
        async def events() -> None:
            work.announced.set()
            try:
                work.emit("done", ran=await outcome)
            except quorate.QuorateError as error:
                work.emit("error", error=error_json(error))
            except WorkFailed as error:
                cause = error.__cause__
                known = cause if isinstance(cause, quorate.QuorateError) else quorate.QuorateError(str(error))
                work.emit("error", error=error_json(known))
            self.closed.add(work.number)

        self.start(events())
        return {"handle": work.number}

    async def op_once(self, request: Json) -> Json:
        work, slot = self.new_work(waits=True), int(request["slot"])
        options = {"record": request.get("record"), "ttl": seconds(request, "ttl_ms")}
        return self.keep_job(work, call(self.client.once, request["name"], slot, work.function, **options))

    async def start_job(self, request: Json, function: Any, argument: object, work: Work) -> Json:
        job = await call(function, request["name"], argument, work.function, ttl=seconds(request, "ttl_ms"))
        self.handles[work.number] = job
        return self.keep_job(work, call(job.result))

    async def op_every(self, request: Json) -> Json:
        period, work = seconds(request, "period_ms"), self.new_work(waits=request.get("steered", False))
        return await self.start_job(request, self.client.every, period, work)

    async def op_lead(self, request: Json) -> Json:
        value = bytes.fromhex(request["value"])
        return await self.start_job(request, self.client.lead, value, self.new_work(waits=True))

    async def op_finish(self, request: Json) -> None:
        self.works[request["handle"]].orders.put_nowait(request)

    op_write = op_finish

    async def op_test_server(self, _: Json) -> Json:
        member = await on_thread(Member)
        return {**self.keep(member), "endpoint": member.endpoint}

    async def op_close(self, request: Json) -> None:
        if (number := request["handle"]) in self.works and number not in self.handles:
            # `once` has nothing to close.
            return
        handle = self.handles[number]
        was_open = number not in self.closed
        self.closed.add(number)
        if isinstance(handle, Member | Listener):
            await on_thread(handle.close)
        elif isinstance(handle, quorate.Guard | quorate.aio.Guard) and was_open:
            await leave(handle)
        else:
            await call(handle.close)

    async def op_usage(self, _: Json) -> Json:
        await self.forget_ended()
        return measure()

    async def forget_ended(self) -> None:
        failed = {number for number, each in self.handles.items() if getattr(getattr(each, "_opened", 0), "error", 0)}
        ended, self.closed = self.closed | failed, set()
        clients = [self.http[number] for number in ended & self.http.keys()]
        # A dict keeps its size after deletions, so these are new ones.
        self.handles, self.works, self.http = (
            {number: each for number, each in known.items() if number not in ended}
            for known in (self.handles, self.works, self.http)
        )
        self.healths = {number: each for number, each in self.healths.items() if number not in ended}
        self.write_ids = {}
        for http in clients:
            await call(http.close if PLAIN else http.aclose)

    async def op_cancel(self, request: Json) -> None:
        if PLAIN:
            raise quorate.InvalidArgument("another thread cannot cancel a plain call")
        if task := self.calls.get(request["call"]):
            task.cancel()


if __name__ == "__main__":
    if fault := os.environ.get("QUORATE_PLANT"):
        plant(fault)
    asyncio.run(Adapter().serve())
