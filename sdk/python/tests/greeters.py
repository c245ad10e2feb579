"""Real gRPC servers for the channels that call by name, and a stub like those that protoc makes."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

import quorate
from support import PATIENCE

KINDS = {"Hello": "unary_unary", "Spell": "unary_stream", "Join": "stream_unary", "Chat": "stream_stream"}


class GreeterStub:
    def __init__(self, channel: Any) -> None:
        self.Hello, self.Spell, self.Join, self.Chat = (
            getattr(channel, kind)(
                f"/test.Greeter/{name}",
                request_serializer=str.encode,
                response_deserializer=bytes.decode,
                _registered_method=True,
            )
            for name, kind in KINDS.items()
        )


class Greeter:
    """An instance. Each answer begins with its name."""

    def __init__(self, name: str, credentials: grpc.ServerCredentials | None = None, *, starts: bool = True) -> None:
        self.name = name
        self.calls: list[dict[str, Any]] = []
        # Each call of `Hello` ends with this status.
        self.failure: tuple[grpc.StatusCode, str] | None = None
        self.ended = threading.Event()
        self.server = grpc.server(ThreadPoolExecutor(8), options=[("grpc.so_reuseport", 0)])
        handlers = {
            name: getattr(grpc, f"{kind}_rpc_method_handler")(getattr(self, name.lower()), bytes.decode, str.encode)
            for name, kind in KINDS.items()
        }
        self.server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Greeter", handlers)])
        any_port = "127.0.0.1:0"
        self.port = (
            self.server.add_secure_port(any_port, credentials)
            if credentials
            else self.server.add_insecure_port(any_port)
        )
        if starts:
            self.server.start()

    def hello(self, request: str, context: Any) -> str:
        self.calls.append({"left": context.time_remaining(), **dict(context.invocation_metadata())})
        context.set_trailing_metadata([("by", self.name)])
        if self.failure:
            context.abort(*self.failure)
        return f"{self.name}:{request}"

    def spell(self, request: str, context: Any) -> Iterator[str]:
        context.add_callback(self.ended.set)
        context.send_initial_metadata([("by", self.name)])
        yield from (f"{self.name}:{letter}" for letter in request)
        if request == "!":
            self.ended.wait(PATIENCE * 2)

    def join(self, requests: Iterator[str], _: Any) -> str:
        return f"{self.name}:{''.join(requests)}"

    def chat(self, requests: Iterator[str], _: Any) -> Iterator[str]:
        return (f"{self.name}:{each}" for each in requests)

    def connections(self) -> int:
        """The established connections of clients, as Linux lists them."""
        rows = []
        for table in ("tcp", "tcp6"):
            with contextlib.suppress(FileNotFoundError), open(f"/proc/net/{table}") as lines:
                rows += [line.split() for line in lines]
        return sum(row[2].endswith(f":{self.port:04X}") and row[3] == "01" for row in rows)


class Fleet(contextlib.ExitStack):
    """The instances of the service "greeter". The zone of an instance is its name."""

    def __init__(self, q: quorate.Client) -> None:
        super().__init__()
        self.q = q
        self.registrations: dict[str, quorate.Registration] = {}

    def register(self, name: str, port: int, weight: int = 100) -> None:
        self.registrations[name] = self.q.register(
            "greeter", name, address="127.0.0.1", port=port, zone=name, tags=[name], weight=weight, ttl=600, drain=0
        )

    def add(self, name: str, credentials: grpc.ServerCredentials | None = None, *, weight: int = 100) -> Greeter:
        greeter = Greeter(name, credentials)
        self.callback(lambda: greeter.server.stop(None).wait())
        self.register(name, greeter.port, weight)
        return greeter

    def add_broken(self, name: str, *, accepts: bool = False) -> None:
        """Adds an instance that refuses connections, or one that accepts them and never answers."""
        port = self.enter_context(socket.socket())
        port.bind(("127.0.0.1", 0))
        if accepts:
            port.listen()
        self.register(name, port.getsockname()[1])
