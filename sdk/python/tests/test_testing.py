from unittest import mock

import pytest

import quorate
from quorate._calls import Caller
from quorate.testing import Member
from support import PATIENCE, eventually


def test_the_fixtures_serve_a_plain_connect_and_an_outage(
    quorate_member: Member, quorate_client: quorate.Client
) -> None:
    quorate_client.put("/a", "1")
    with quorate.connect(timeout=PATIENCE) as q:
        quorate_member.kill()
        with pytest.raises(quorate.Unavailable, match=quorate_member.endpoint):
            quorate.connect(timeout=0.2)
        quorate_member.start()
        assert [kv.text for kv in q.scan()] == ["1"]


def test_a_member_is_checked_again_after_an_idle_connection_broke(
    quorate_member: Member, quorate_client: quorate.Client
) -> None:
    """Another member, which would ignore a fence, may have the address now."""
    quorate_member.kill()
    quorate_member.start()
    with mock.patch.object(Caller, "_check_member", autospec=True, side_effect=Caller._check_member) as check:
        quorate_client.get("/a")
    assert check.called


def test_a_member_that_cannot_start_says_why() -> None:
    with pytest.raises(FileNotFoundError, match="QUORATE_BIN"):
        Member("/missing/quorate")
    with pytest.raises(RuntimeError, match="--no-such-flag"):
        Member(arguments=["--no-such-flag"])


def test_tls_at_a_member_without_it_is_named(member: Member) -> None:
    def is_named() -> bool:
        with pytest.raises((quorate.Unavailable, quorate.EndpointUnusable)) as raised:
            quorate.connect(f"https://{member.endpoint}", timeout=0.2, environ={})
        return "not use TLS" in str(raised.value)

    # On a busy machine, the time may be over before the first handshake.
    eventually(is_named)
