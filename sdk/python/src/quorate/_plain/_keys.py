# Generated from aio/_keys.py by `make generate`. DO NOT EDIT!
"""The calls of a client on keys and directories."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Coroutine
from typing import Any

from quorate._connection import M, Method
from quorate._core import Core
from quorate._errors import WriteId, checked_arguments
from quorate._txn import prefix_end
from quorate._types import Child, Data, KeyValue, key_value_of, to_bytes
from quorate._wire import kv_pb2

from ._mode import IO, run
from ._writer import Writer

_GET = Method("Kv/Get", kv_pb2.GetResponse)
_RANGE = Method("Kv/Range", kv_pb2.RangeResponse)
_LIST = Method("Kv/List", kv_pb2.ListResponse)
_COPY = Method("Kv/Copy", kv_pb2.CopyResponse)
_MOVE = Method("Kv/Move", kv_pb2.MoveResponse)


class Keys(Writer):
    @abstractmethod
    def _core(self) -> Core: ...

    def _send(self, method: Method[M], request: Any, repeat: WriteId | None, writes: bool) -> Coroutine[Any, Any, M]:
        caller = self._core().caller
        return caller.write(IO, method, request, repeat) if writes else caller.read(IO, method, request)

    def _read(self, method: Method[M], request: Any) -> M:
        return run(self._core().caller.read(IO, method, request))

    def get(self, key: Data, *, revision: int = 0, serializable: bool = False) -> KeyValue | None:
        """Returns a key, or None. The read sees every write that was acknowledged before.

        Args:
            key: The key.
            revision: Read the key as it was at this revision. 0 is the newest.
            serializable: Accept the member's own state, which may be behind. This works without a quorum.
        """
        with checked_arguments:
            request = kv_pb2.GetRequest(key=to_bytes(key), revision=revision)
            if serializable:
                request.read.serializable = True
        response = self._read(_GET, request)
        return key_value_of(response.kv) if response.HasField("kv") else None

    def scan(self, prefix: Data = "", *, revision: int = 0) -> Iterator[KeyValue]:
        """Yields the keys with a prefix in byte order. It reads them in pages, all at one revision.

        Args:
            prefix: The start of the keys. For the keys below a path, end it with "/".
            revision: Read the keys as they were at this revision. 0 is the newest.
        """
        with checked_arguments:
            start = to_bytes(prefix, "prefix")
            request = kv_pb2.RangeRequest(start=start, end=prefix_end(start), revision=revision)
        while True:
            page = self._read(_RANGE, request)
            for kv in page.kvs:
                yield key_value_of(kv)
            if not page.more:
                return
            request.start, request.revision = page.kvs[-1].key + b"\0", request.revision or page.header.revision

    def children(self, path: str) -> Iterator[Child]:
        """Yields the direct children of a directory, such as "/config" or "/", in the byte order of their names."""
        with checked_arguments:
            request = kv_pb2.ListRequest(path=path)
        while True:
            page = self._read(_LIST, request)
            for child in page.children:
                yield Child(child.name, child.is_key, child.is_directory)
            if not page.next_cursor:
                return
            request.cursor = page.next_cursor

    def copy(self, source: str, destination: str, *, write_id: WriteId | None = None) -> int:
        """Copies a path and all below it in one revision, without leases. Returns the number of keys.

        The destination must not exist. The limit is 10 000 keys. `write_id` is as for `put`.
        """
        with checked_arguments:
            request = kv_pb2.CopyRequest(to=destination)
            setattr(request, "from", source)
        return (run(self._send(_COPY, request, write_id, True))).copied

    def move(self, source: str, destination: str, *, write_id: WriteId | None = None) -> int:
        """Like `copy`, and deletes the source in the same revision."""
        with checked_arguments:
            request = kv_pb2.MoveRequest(to=destination)
            setattr(request, "from", source)
        return (run(self._send(_MOVE, request, write_id, True))).moved
