from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

import quorate
from greeters import Fleet
from quorate.testing import Member
from support import HOUR_MS


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The last item is the wall clock of jobs."""
    times = [10 * HOUR_MS + 5]
    for package in ("_plain", "aio"):
        monkeypatch.setattr(f"quorate.{package}._jobs.now_ms", lambda: times[-1])
    return times


@pytest.fixture
def seeded_draws(monkeypatch: pytest.MonkeyPatch) -> None:
    """The choice of instances is the same in each run."""
    monkeypatch.setattr("quorate._balance.entropy", random.Random(1))


@pytest.fixture(scope="session")
def member() -> Iterator[Member]:
    """Serves the tests that do not kill their member."""
    with Member() as member:
        yield member


@pytest.fixture
def q(member: Member) -> Iterator[quorate.Client]:
    """A client of the shared member. The store is empty again afterwards."""
    with member.connect() as client:
        yield client
    with member.connect() as cleaner:
        cleaner.delete("/t", subtree=True)


@pytest.fixture
def fleet(q: quorate.Client) -> Iterator[Fleet]:
    with Fleet(q) as fleet:
        yield fleet
