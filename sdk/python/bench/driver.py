"""The driver of the benchmark. bench/drivers.md in the root folder has its protocol."""

import importlib
import os
import random
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NoReturn, Protocol

KEYS = 10_000
VALUE = b"x" * 256

Operation = Callable[[], object]
Listener = Callable[[object], None]


class Client(Protocol):
    """`follow` and `resolve` return the count of the answer. Both they and `register` return a function that closes."""

    def put(self, key: str, value: bytes) -> object: ...
    def get(self, key: str) -> bytes: ...
    def lock(self, name: str) -> Callable[[], AbstractContextManager[object]]: ...
    def follow(self, path: str, saw: Listener) -> tuple[int, Operation]: ...
    def resolve(self, service: str, saw: Listener) -> tuple[int, Operation]: ...
    def register(self, service: str, instance: str, address: str, port: int) -> Operation: ...
    def close(self) -> None: ...


def say(line: str) -> None:
    # One write keeps the lines of two threads apart.
    os.write(1, f"{line}\n".encode())


def fail() -> NoReturn:
    traceback.print_exc()
    # A normal exit would wait for the other callers.
    os._exit(1)


def random_key() -> str:
    return f"/bench/keys/{random.randrange(KEYS)}"


def operation_of(client: Client, command: str, caller: int) -> Operation:
    def get() -> None:
        if len(value := client.get(random_key())) != len(VALUE):
            raise ValueError(f"a value has {len(value)} bytes")

    if command == "put":
        return lambda: client.put(random_key(), VALUE)
    if command == "get":
        return get
    lock = client.lock(f"/bench/locks/{caller if command == 'lock' else 'shared'}")

    def hold() -> None:
        with lock():
            pass

    return hold


def repeat(operations: list[Operation], seconds: float) -> int:
    """Repeats each operation on a thread of its own, and counts those that end in time."""
    counts = [0] * len(operations)
    start = threading.Event()

    def call(caller: int, operation: Operation) -> None:
        start.wait()
        try:
            while time.monotonic() < deadline:
                operation()
                counts[caller] += time.monotonic() <= deadline
        except Exception:
            fail()

    threads = [threading.Thread(target=call, args=each) for each in enumerate(operations)]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + seconds
    start.set()
    for thread in threads:
        thread.join()
    return sum(counts)


def serve(client: Client) -> None:
    registrations: list[Operation] = []
    followed: list[Operation] = []
    client.put("/bench/started", b"1")
    say("done 0")
    for line in sys.stdin:
        count = 0
        match line.split():
            case ["put" | "get" | "lock" | "handover" as command, callers, ms]:
                count = repeat([operation_of(client, command, each) for each in range(int(callers))], int(ms) / 1000)
            case ["set", key, value]:
                client.put(key, value.encode())
            case ["follow" | "resolve" as command, subject]:
                begin = client.follow if command == "follow" else client.resolve
                count, close = begin(subject, lambda seen: say(f"saw {seen}"))
                followed.append(close)
            case ["unfollow"]:
                followed.pop()()
            case ["register", service, instance]:
                registrations.append(client.register(service, instance, "10.0.0.1", 8080))
            case ["deregister"]:
                registrations.pop()()
            case _:
                raise ValueError(f"unknown command: {line!r}")
        say(f"done {count}")
    client.close()


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in ("quorate", "kazoo"):
        sys.exit("usage: bench-driver quorate|kazoo HOST:PORT,...")
    try:
        serve(importlib.import_module(f"{sys.argv[1]}_client").Client(sys.argv[2]))
    except Exception:
        fail()
