"""Starts subprocesses without a pause, for longer than the TTL of its lock. uvloop forks for each."""

import asyncio
import time

import uvloop

import quorate

TTL_S = 5


async def spawn(done: asyncio.Event) -> None:
    while not done.is_set():
        await (await asyncio.create_subprocess_exec("true")).wait()


async def main() -> None:
    async with quorate.aio.connect(timeout=60) as q, q.lock("parent", ttl=TTL_S) as guard, q.cache("/a") as cache:
        until, done = time.monotonic() + TTL_S, asyncio.Event()
        spawners = asyncio.gather(*(spawn(done) for _ in range(4)))
        while time.monotonic() < until:
            async with q.lock("other", ttl=600):
                await cache.wait_until((await guard.put("/a", "")).revision)
        done.set()
        await spawners
    print("done")


uvloop.run(main())
