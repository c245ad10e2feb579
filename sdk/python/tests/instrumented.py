"""Does the three jobs in both forms, each in one span. It runs under `opentelemetry-instrument`."""

import asyncio
from typing import Any

from opentelemetry import trace

import quorate
from greeters import Greeter, GreeterStub

tracer = trace.get_tracer("program")


async def in_asyncio() -> None:
    async with quorate.aio.connect() as q:
        with tracer.start_as_current_span("aio"):
            assert (await q.config("/size", int)).value == 7
            stub: Any = GreeterStub(await q.grpc_channel("greeter"))
            assert [await stub.Hello("x"), await stub.Join(iter("x"))] == ["a:x"] * 2
            assert [each async for each in stub.Spell("x")] == ["a:x"]
            async with q.lock("lock") as guard:
                await guard.put("/written", "1")


def main() -> None:
    greeter = Greeter("a")
    with quorate.connect() as q:
        q.put("/size", "7")
        q.register("greeter", "a", port=greeter.port, drain=0)
        with tracer.start_as_current_span("plain"), q.grpc_channel("greeter") as channel:
            assert q.config("/size", int).value == 7
            stub = GreeterStub(channel)
            answers = [stub.Hello.future("x").result(), stub.Join(iter("x")), *stub.Spell("x"), *stub.Chat(iter("x"))]
            assert answers == ["a:x"] * 4
            with q.lock("lock") as guard:
                guard.put("/written", "1")
        asyncio.run(in_asyncio())
    greeter.server.stop(None).wait()


if __name__ == "__main__":
    main()
