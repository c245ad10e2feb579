"""Compares a put through the library with that of a bare stub, and counts the streams that renew 1 000 locks."""

import asyncio
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import grpc

from quorate._connection import Connection
from quorate._wire.kv_pb2 import PutRequest, PutResponse
from quorate.testing import Member

ROUNDS, PUTS = 40, 50
LOCKS, TTL_S = 1000, 10
RATIO_MAX = 1.3
KEY, VALUE = b"/bench", b"x" * 100


def bare_put(channel: Any) -> Any:
    return channel.unary_unary("/quorate.v1.Kv/Put", PutRequest.SerializeToString, PutResponse.FromString)


async def compare(name: str, bare: Callable[[], Any], library: Callable[[], Any]) -> bool:
    """The two take turns, so both meet the same load of the machine."""
    times: dict[Callable[[], Any], list[float]] = {bare: [], library: []}
    for _ in range(ROUNDS):
        for put, seconds in times.items():
            for _ in range(PUTS):
                began = time.perf_counter()
                if isinstance(result := put(), Awaitable):
                    await result
                seconds.append(time.perf_counter() - began)
    stub, own = (statistics.median(seconds) * 1e6 for seconds in times.values())
    print(f"{name}: the median put takes {own:.0f} µs, and {stub:.0f} µs with the bare stub; ratio {own / stub:.2f}")
    return own / stub <= RATIO_MAX


async def puts(member: Member) -> bool:
    with member.connect() as q, grpc.insecure_channel(member.endpoint) as channel:
        stub = bare_put(channel)
        plain = await compare("quorate", lambda: stub(PutRequest(key=KEY, value=VALUE)), lambda: q.put(KEY, VALUE))
    async with member.connect_aio() as aq, grpc.aio.insecure_channel(member.endpoint) as aio_channel:
        stub = bare_put(aio_channel)
        aio = await compare("quorate.aio", lambda: stub(PutRequest(key=KEY, value=VALUE)), lambda: aq.put(KEY, VALUE))
    return plain and aio


def renewals(member: Member) -> bool:
    spy = mock.patch.object(Connection, "start_stream", autospec=True, side_effect=Connection.start_stream)
    with spy as start_stream, member.connect() as q:
        guards = [q.lock(f"lock-{number}", ttl=TTL_S) for number in range(LOCKS)]
        time.sleep(TTL_S * 1.2)
        held = sum(not guard.lost for guard in guards)
        # A long wait for a lock opens a second stream of this method, which renews nothing. Here no lock is contended.
        streams = sum(call.args[1].name == "Lease/KeepAlive" for call in start_stream.call_args_list)
    print(f"{held} of {LOCKS} locks are held after more than their TTL; streams for their renewals: {streams}")
    return held == LOCKS and streams == 1


def main() -> None:
    with Member() as member:
        if not all([asyncio.run(puts(member)), renewals(member)]):
            sys.exit(f"a goal is missed: a ratio of at most {RATIO_MAX}, all locks held, and one stream")


if __name__ == "__main__":
    main()
