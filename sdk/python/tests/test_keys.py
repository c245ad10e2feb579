import pickle
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

import quorate
from quorate import Compare, Delete, Get, Put


def test_a_key_that_is_not_utf8_can_be_passed_back(q: quorate.Client) -> None:
    q.put(b"raw\xff\xff", b"\x00")
    q.put(b"rax", "outside")
    [kv] = q.scan(b"raw\xff")
    assert q.get(kv.key) == kv
    assert q.delete(kv.key).deleted == 1


def test_directories(q: quorate.Client) -> None:
    first, second = (q.put("/t/queue", value, sequential=True) for value in "ab")
    assert first.key < second.key
    assert q.copy("/t/queue", "/t/copy") == 2
    assert q.move("/t/queue", "/t/moved") == 2
    assert list(q.children("/t")) == [quorate.Child("copy", False, True), quorate.Child("moved", False, True)]
    assert [kv.text for kv in q.scan("/t/queue/", revision=first.revision)] == ["a"]
    assert q.get(second.key, revision=second.revision, serializable=True)


def test_a_transaction_is_true_if_its_conditions_hold(q: quorate.Client) -> None:
    absent = [Compare("/t/a", "exists", "=", False)]
    with q.lease(timedelta(minutes=1)) as lease:
        assert q.txn(when=absent, then=[Put("/t/a", "1", lease=lease), Delete("/t/b", subtree=True)])
        second = q.txn(when=absent, otherwise=[Get("/t/a"), Get("/t/b")])
        assert not second
        assert second.reads == (q.get("/t/a"), None)
        assert q.txn(when=[Compare("/t/a", "lease_id", "=", lease.id)])
    assert q.get("/t/a") is None


def test_an_error_keeps_its_fields_between_processes(q: quorate.Client) -> None:
    revision = q.put("/t/a", "1").revision
    with pytest.raises(quorate.PreconditionFailed) as raised:
        q.delete("/t/a", expect=revision + 1)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.current_mod_revision, error.happened) == (revision, quorate.Happened.NO)


WRONG_ARGUMENTS: list[tuple[Callable[[Any], object], str]] = [
    (lambda q: q.put("k", 5), "value must be str or bytes, not int"),
    (lambda q: q.put("k", "", expect=True), "expect must be"),
    (lambda q: q.put("k", "", lease=7), "lease must come from"),
    (lambda q: q.put("k", "", ttl=float("nan")), "ttl must be"),
    (lambda q: q.put("k", "", write_id=quorate.WriteId(1, 1, 1)), "write_id must come from"),
    (lambda q: q.get("\ud800"), "not valid Unicode"),
    (lambda q: q.get("k", revision=1 << 70), "range"),
    (lambda q: q.txn(when=[Compare("k", "version", "=", "1")]), "version of a key cannot be compared with a str"),
    (lambda q: q.txn(then=["k"]), "must be a Get, Put or Delete"),
    (lambda q: q.lock("l", wait=-1), "wait must be"),
    (lambda q: q.lock("l", ttl=0.1), "500"),
    (lambda q: q.lock("l", shared=True, permits=2), "shared or has permits"),
    (lambda q: q.watch("k", scope="all"), "scope must be"),
    (lambda q: q.register("s", "i", address="h", port=70000), "port"),
    (lambda q: q.register("s", "i", address="h", port=1, health="fine"), "health must be"),
    (lambda q: q.cache("/t").on_change(None), "must be a function"),
]


@pytest.mark.parametrize(("call", "cause"), WRONG_ARGUMENTS, ids=[cause for _, cause in WRONG_ARGUMENTS])
def test_a_wrong_argument_is_named(q: quorate.Client, call: Callable[[Any], object], cause: str) -> None:
    with pytest.raises(quorate.InvalidArgument, match=cause):
        call(q)
