"""After a client has opened a sealed value, it logs and stores no message of the program's errors."""

import asyncio
import json
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import quorate
from quorate.testing import Member
from support import PATIENCE, eventually
from test_sealed import OWN, PLAIN, quote, seal


class Panic(BaseException):
    """As a native extension raises it."""


@pytest.fixture
def settings(member: Member, q: quorate.Client, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Iterator[Any]:
    """The arguments of a client that can open /t/password. Afterwards, the log must not have its plain text."""
    caplog.set_level(logging.DEBUG, "quorate")
    (identity := tmp_path / "identity").write_text(str(OWN))
    q.put("/t/password", seal(PLAIN))
    yield {"endpoints": member.endpoint, "timeout": PATIENCE, "identity_file": identity, "environ": {}}
    records = caplog.get_records("call")
    assert records
    assert not [each for each in records if each.exc_info or PLAIN in each.getMessage()]


@pytest.fixture
def client(settings: Any) -> Iterator[quorate.Client]:
    with quorate.connect(**settings) as client:
        client.config("/t/password", str).close()
        yield client


def stored_error(q: quorate.Client) -> object:
    run = q.get("/t/job.last-run")
    return run and json.loads(run.value).get("error")


def test_only_the_client_that_has_opened_stores_no_message(client: quorate.Client, q: quorate.Client) -> None:
    for slot, (each, stored) in enumerate([(client, "KeyError"), (q, f"KeyError: '{PLAIN}'")]):
        with pytest.raises(KeyError, match=PLAIN):
            each.once("/t/job", slot, lambda *_: quote(PLAIN))
        assert stored_error(q) == stored
    assert not client.once("/t/job", -1, mock.Mock())


@pytest.mark.parametrize("kind", [ValueError, quorate.Unavailable, quorate.LockLost])
def test_a_periodic_job(client: quorate.Client, caplog: pytest.LogCaptureFixture, kind: type[Exception]) -> None:
    with client.every("/t/job", 3600, mock.Mock(side_effect=kind(PLAIN))):
        eventually(lambda: "/t/job has failed" in caplog.text and stored_error(client) == kind.__name__)
    assert kind.__name__ in caplog.text


def test_a_job_that_fails_while_it_is_closed(client: quorate.Client, caplog: pytest.LogCaptureFixture) -> None:
    def work(guard: quorate.Guard, _: int) -> None:
        guard.put("/t/began", "")
        guard.wait_lost(PATIENCE)
        raise quorate.Closed(PLAIN)

    with client.every("/t/job", 3600, work):
        eventually(lambda: client.get("/t/began"))
    eventually(lambda: "/t/job has failed" in caplog.text)


def test_a_leader(client: quorate.Client, caplog: pytest.LogCaptureFixture) -> None:
    outages = [quorate.Unavailable(PLAIN)]

    def work(_: quorate.Leadership) -> None:
        if outages:
            raise outages.pop()
        quote(PLAIN)

    with pytest.raises(KeyError, match=PLAIN):
        client.lead("/t/election", "a", work).result(PATIENCE)
    for text in ("again after an error: Unavailable\n", "for good: KeyError", "caused by ValueError", "int(password)"):
        assert text in caplog.text


def test_a_health_function_and_a_listener(client: quorate.Client, caplog: pytest.LogCaptureFixture) -> None:
    client.register("conceals", "a", port=1, drain=0, health=lambda: quote(PLAIN))
    assert "the health function has raised KeyError\n" in caplog.text
    client.on_state(lambda _: quote(PLAIN))
    eventually(lambda: "a callback has raised" in caplog.text)


def test_asyncio_gets_no_error_to_log(settings: Any, caplog: pytest.LogCaptureFixture) -> None:
    async def panic(*_: object) -> None:
        raise Panic(PLAIN)

    async def main() -> None:
        async with quorate.aio.connect(**settings) as client:
            (await client.config("/t/password", str)).on_change(panic)
            await client.register("conceals", "a", port=1, drain=0, health=panic)
            with pytest.raises(Panic, match=PLAIN):
                await (await client.lead("/t/election", "a", panic)).result(PATIENCE)

    asyncio.run(main())
    for text in ("sealed value): Panic", "the health function has raised Panic", "for good: Panic"):
        assert text in caplog.text


def test_the_child_of_a_fork_stores_no_message(client: quorate.Client, q: quorate.Client) -> None:
    parent = client._core()
    # The next call takes this process for a child, and gets a new core.
    with mock.patch.object(parent.runtime, "pid", 0):
        assert client._core() is not parent
    try:
        with pytest.raises(KeyError):
            client.once("/t/job", 1, lambda *_: quote(PLAIN))
        assert not client.once("/t/job", 1, mock.Mock())
        assert stored_error(q) == "KeyError"
    finally:
        parent.close_at_exit()
