"""Asks Linux about the socket of a channel: whether it is still connected, and how many bytes it has received.

gRPC shows only whole messages, so a large one on a thin link would look like silence. gRPC copies its keepalive
timeout into the socket's TCP_USER_TIMEOUT, so a unique timeout identifies the socket of a channel.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import sys

# About Linux's own limit for unacknowledged data, so the mark changes no behaviour.
_MARK_MS = 900_001
_MARKS = 100_000
_NUMBERS = itertools.count()
# The position of `tcpi_bytes_received` in `struct tcp_info`.
_RECEIVED = slice(128, 136)
# The first byte of that struct, for a connected socket.
_ESTABLISHED = b"\x01"
# Pings and window updates stay below this between two readings.
_PROGRESS_BYTES = 2048

# gevent's own socket would register the descriptor with its loop.
_MONKEY = sys.modules.get("gevent.monkey")
_SOCKET: type[socket.SocketType] = _MONKEY.get_original("socket", "SocketType") if _MONKEY else socket.SocketType

COUNTS_BYTES = sys.platform == "linux"


class Meter:
    def __init__(self) -> None:
        self._mark = _MARK_MS + next(_NUMBERS) % _MARKS
        self._descriptor: int | None = None
        # gRPC sets the option only while its pings are on. These would come every 12 days.
        self.options = [("grpc.keepalive_time_ms", 1 << 30), ("grpc.keepalive_timeout_ms", self._mark)]

    def find_socket(self) -> None:
        if self._descriptor is None and COUNTS_BYTES:
            with contextlib.suppress(OSError):
                self._descriptor = next(filter(self._read, map(int, os.listdir("/proc/self/fd"))), None)

    def is_connected(self) -> bool | None:
        """Returns None if `find_socket` has not found the socket."""
        return None if self._descriptor is None else self._info(self._descriptor).startswith(_ESTABLISHED)

    def read(self) -> int:
        """Returns 0 if the number is unknown."""
        self.find_socket()
        return 0 if self._descriptor is None else self._read(self._descriptor)

    def has_advanced(self, reading: int) -> bool:
        return self.read() - reading >= _PROGRESS_BYTES

    def _read(self, descriptor: int) -> int:
        return int.from_bytes(self._info(descriptor)[_RECEIVED], sys.byteorder)

    def _info(self, descriptor: int) -> bytes:
        """Returns nothing unless the descriptor is a socket of this channel."""
        if sys.platform == "linux":
            with contextlib.suppress(OSError):
                # With SOCK_NONBLOCK, Python leaves the mode of the descriptor alone.
                borrowed = _SOCKET(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK, 0, descriptor)
                try:
                    if borrowed.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == self._mark:
                        return borrowed.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _RECEIVED.stop)
                finally:
                    borrowed.detach()
        return b""
