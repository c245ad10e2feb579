"""Registers a server as an instance of a service, finds an instance, and calls it. This example uses asyncio."""

import asyncio

import quorate


async def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"hello\n")
    writer.close()


async def main() -> None:
    # The server listens before callers can find it, and until they no longer can.
    async with await asyncio.start_server(greet, "127.0.0.1") as server, quorate.aio.connect() as q:
        address, port = server.sockets[0].getsockname()
        async with (
            q.register("greeter", f"greeter-{port}", address=address, port=port),
            q.service("greeter") as greeter,
        ):
            instance = greeter.pick()
            reader, writer = await asyncio.open_connection(instance.address, instance.port)
            print(f"{instance.id} says {(await reader.readline()).decode().strip()}")
            writer.close()


asyncio.run(main())
