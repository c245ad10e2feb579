# Generated from aio/_writer.py by `make generate`. DO NOT EDIT!
"""The writes that clients and guards share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Coroutine, Iterable
from typing import Any

from quorate import _txn
from quorate._connection import M, Method
from quorate._errors import WriteId, checked_arguments
from quorate._txn import AnyLease, Compare, Operation, TxnResult
from quorate._types import Data, DeleteResult, Duration, Expect, PutResult, to_text
from quorate._wire import kv_pb2

from ._mode import run

_PUT = Method("Kv/Put", kv_pb2.PutResponse)
_DELETE = Method("Kv/Delete", kv_pb2.DeleteResponse)
_TXN = Method("Kv/Txn", kv_pb2.TxnResponse)


class Writer(ABC):
    """Each write is applied at most once, however often the library has to send it."""

    @abstractmethod
    def _send(
        self, method: Method[M], request: Any, repeat: WriteId | None, writes: bool
    ) -> Coroutine[Any, Any, M]: ...

    def put(
        self,
        key: Data,
        value: Data,
        *,
        expect: Expect | None = None,
        lease: AnyLease | None = None,
        ttl: Duration | None = None,
        sequential: bool = False,
        write_id: WriteId | None = None,
    ) -> PutResult:
        """Writes a key.

        Args:
            key: The key. One that starts with "/" is also a path, and its directories are created as needed.
            value: The value.
            expect: Write only if the key is "absent", is "present", or has this `mod_revision`.
            lease: Delete the key when this lease ends.
            ttl: Delete the key after this time.
            sequential: Take `key` as a directory, and name the new key by the directory's next number.
            write_id: Repeat the write that raised `OutcomeUnknown` with this id.

        Raises:
            PreconditionFailed: The key is not as `expect` says.
            OutcomeUnknown: The write may have been applied.
        """
        with checked_arguments:
            request = _txn.put_request(key, value, lease, ttl)
            request.sequential = sequential
            _txn.set_expect(request, expect)
        response = run(self._send(_PUT, request, write_id, True))
        return PutResult(response.header.revision, to_text(response.key))

    def delete(
        self, key: Data, *, subtree: bool = False, expect: Expect | None = None, write_id: WriteId | None = None
    ) -> DeleteResult:
        """Deletes a key. A missing key is no error.

        Args:
            key: The key.
            subtree: Also delete all paths below it, at most 10 000 keys.
            expect: Delete only if the key is "present" or has this `mod_revision`. Not with `subtree`.
            write_id: Repeat the write that raised `OutcomeUnknown` with this id.
        """
        with checked_arguments:
            request = _txn.delete_request(key, subtree)
            _txn.set_expect(request, expect)
        response = run(self._send(_DELETE, request, write_id, True))
        return DeleteResult(response.header.revision, response.deleted)

    def txn(
        self,
        *,
        when: Iterable[Compare] = (),
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
        write_id: WriteId | None = None,
    ) -> TxnResult:
        """Compares keys, and runs one of two lists of operations. All of this happens in one revision.

        Args:
            when: The conditions.
            then: The operations to run if all conditions hold.
            otherwise: The operations to run if one does not.
            write_id: Repeat the transaction that raised `OutcomeUnknown` with this id.
        """
        with checked_arguments:
            request = _txn.txn_request(when, then, otherwise)
        return _txn.txn_result(run(self._send(_TXN, request, write_id, not _txn.only_reads(request))))
