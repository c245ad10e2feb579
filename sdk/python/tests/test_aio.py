import asyncio
import inspect

import pytest

import quorate
from quorate.testing import Member
from support import PATIENCE, until_contenders


@pytest.mark.parametrize("name", sorted(set(quorate.aio.__all__) - {"Opening", "connect"}))
def test_both_modules_have_the_same_documented_names(name: str) -> None:
    plain, aio = (
        {key: value for key, value in inspect.getmembers(getattr(module, name)) if not key.startswith("_")}
        for module in (quorate, quorate.aio)
    )
    assert plain.keys() == aio.keys()
    assert [key for key, value in (*plain.items(), *aio.items()) if not value.__doc__] == []


def test_a_cancelled_task_leaves_the_queue_and_releases_its_lock(q: quorate.Client, member: Member) -> None:
    async def hold(client: quorate.aio.Client, held: asyncio.Event) -> None:
        async with client.lock("/t/lock", ttl=600):
            held.set()
            await asyncio.Event().wait()

    async def main() -> None:
        async with member.connect_aio() as client:
            holder = asyncio.create_task(hold(client, held := asyncio.Event()))
            await held.wait()
            waiter = asyncio.create_task(client.lock("/t/lock", ttl=600))
            for task, contenders in ((waiter, 2), (holder, 1)):
                await asyncio.to_thread(until_contenders, q, "/t/lock", contenders)
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
            await asyncio.to_thread(until_contenders, q, "/t/lock", 0)

    asyncio.run(main())


def test_a_client_serves_several_loops_and_calls_back_on_the_right_one(q: quorate.Client, member: Member) -> None:
    async def main(value: str) -> None:
        loops: asyncio.Queue[asyncio.AbstractEventLoop] = asyncio.Queue()

        async def callback(tree: quorate.Tree) -> None:
            if [kv.text for kv in tree.values()] == [value]:
                await loops.put(asyncio.get_running_loop())

        async with client.cache("/t") as cache:
            cache.on_change(callback)
            await client.put("/t/a", value)
            assert await asyncio.wait_for(loops.get(), PATIENCE) is asyncio.get_running_loop()
            assert [kv.text async for kv in client.scan("/t/")] == [value]
            with pytest.raises(quorate.InvalidArgument, match=r"quorate\.aio"):
                q.cache("/t").on_change(callback)

    client = asyncio.run(member.connect_aio())
    asyncio.run(main("1"))
    asyncio.run(main("2"))
    asyncio.run(client.close())


def test_each_block_of_one_call_holds_the_lock_and_only_another_task_may_wait(member: Member) -> None:
    async def main() -> None:
        async with member.connect_aio() as client:
            lock = client.lock("/t/lock")

            async def enter() -> int:
                async with lock as guard:
                    return guard.token

            async with lock as first:
                other = asyncio.create_task(enter())
                await asyncio.sleep(0)
                with pytest.raises(quorate.InvalidArgument, match="wait for itself"):
                    await enter()
            assert first.token < await other < await enter()

    asyncio.run(main())


def test_a_callback_outlives_its_cancelled_error(q: quorate.Client, member: Member) -> None:
    async def main() -> None:
        sizes: asyncio.Queue[int] = asyncio.Queue()

        async def callback(tree: quorate.Tree) -> None:
            await sizes.put(len(tree))
            raise asyncio.CancelledError

        async with member.connect_aio() as client:
            (await client.cache("/t")).on_change(callback)
            assert await sizes.get() == 0
            q.put("/t/a", "")
            assert await asyncio.wait_for(sizes.get(), PATIENCE) == 1

    asyncio.run(main())


def test_a_work_that_closes_the_client_does_not_wait_for_itself(q: quorate.Client, member: Member) -> None:
    async def main() -> None:
        client = await quorate.aio.connect(member.endpoint, timeout=PATIENCE, shutdown_wait=3600, environ={})

        async def work(*_: object) -> None:
            with pytest.raises(asyncio.CancelledError):
                await client.close()
            await client.close()

        with pytest.raises(quorate.LockLost):
            await client.once("/t/job", 1, work, ttl=600)

    asyncio.run(main())
    until_contenders(q, "/t/job", 1)
