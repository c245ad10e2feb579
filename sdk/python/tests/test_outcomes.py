"""Outcomes of writes in cases that the conformance suite does not have."""

from typing import Any

import pytest

import quorate
from quorate import Happened, Kind
from quorate._connection import Connection
from quorate._discovery import Registrar
from quorate._errors import Failure
from support import eventually

DISK_FULL = Failure("the disk is full", Kind.RETRY, "DISK_SPACE", temporary=False)
DENIED = Failure("no right", Kind.FIX_REQUEST, "PERMISSION_DENIED", temporary=False)


def lose_answer(monkeypatch: pytest.MonkeyPatch, *refusals: Failure) -> None:
    """The next write is applied, but its answer is lost. The attempts after it get the refusals."""
    send, failures = Connection.send, [Failure("broken", happened=Happened.UNKNOWN), *refusals]

    async def faulty(connection: Connection, io: Any, method: Any, *rest: Any) -> Any:
        if not failures or method.name not in ("Kv/Put", "Kv/Txn", "Election/Proclaim"):
            return await send(connection, io, method, *rest)
        if len(failures) > len(refusals):
            await send(connection, io, method, *rest)
        raise failures.pop(0)

    monkeypatch.setattr(Connection, "send", faulty)


@pytest.mark.parametrize("refusal", [DISK_FULL, DENIED], ids=["disk", "right"])
def test_a_later_refusal_leaves_the_doubt(q: quorate.Client, monkeypatch: pytest.MonkeyPatch, refusal: Failure) -> None:
    lose_answer(monkeypatch, refusal)
    with pytest.raises(quorate.OutcomeUnknown) as raised:
        q.put("/t/a", "1")
    assert raised.value.kind is not Kind.RETRY
    q.put("/t/a", "1", write_id=raised.value.write_id)
    assert [kv.version for kv in q.scan("/t/a")] == [1]


def test_a_repetition_through_a_lost_guard_tells_the_outcome(
    q: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    guard = q.lock("/t/lock")
    lose_answer(monkeypatch, DISK_FULL)
    with pytest.raises(quorate.OutcomeUnknown) as raised:
        guard.put("/t/a", "1")
    q.delete(guard.key)
    assert guard.wait_lost()
    repeated = guard.put("/t/a", "1", write_id=raised.value.write_id)
    assert [kv.mod_revision for kv in q.scan("/t/a")] == [repeated.revision]


def test_no_refusal_removes_the_doubt_of_a_write_without_an_id(
    q: quorate.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    leadership = q.campaign("/t/election")
    lose_answer(monkeypatch, Failure("lost", Kind.REACQUIRE, "LOCK_LOST", temporary=False))
    with pytest.raises(quorate.OutcomeUnknown) as raised:
        leadership.proclaim("new")
    assert raised.value.kind is Kind.REACQUIRE
    assert leadership.lost


def test_a_replay_does_not_show_a_key_as_missing(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    lose_answer(monkeypatch)
    written = q.txn(then=[quorate.Put("/t/a", "1"), quorate.Get("/t/a")])
    assert (written.replayed, written.reads) == (True, None)
    monkeypatch.undo()
    lose_answer(monkeypatch)
    assert q.txn(then=[quorate.Get("/t/a")]).reads == (q.get("/t/a"),)


def test_a_refusal_after_a_lost_answer_leaves_no_instance(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    failures = [Failure("broken", happened=Happened.UNKNOWN), DISK_FULL]
    monkeypatch.setattr(Registrar, "received", lambda _, stream, __: stream.end(failures.pop(0)))
    with pytest.raises(quorate.Unavailable, match="disk"):
        q.register("orders", "refused", address="h", port=1, ttl=600)
    eventually(lambda: q.get("/services/orders/refused") is None)
