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
