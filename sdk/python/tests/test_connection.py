"""A client notices a dropped connection before gRPC opens it again by itself, perhaps to another member."""

from __future__ import annotations

import socket
from typing import Any

import pytest

import quorate
from quorate.testing import Member
from support import PATIENCE, eventually


@pytest.mark.parametrize("sees_sockets", [True, False])
def test_a_dropped_connection_is_replaced(sees_sockets: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._meter.COUNTS_BYTES", sees_sockets)
    monkeypatch.setattr("quorate._connection._TRUSTED_IDLE_S", PATIENCE)
    with Member() as member, member.connect() as q:
        endpoints = q._core().caller.endpoints
        endpoints.give_back(first := endpoints.take())
        q.put("/a", "1")
        assert (first.retired, first.has_dropped()) == (False, False)
        member.kill()
        if not sees_sockets:
            first.used_at -= PATIENCE
        eventually(first.has_dropped)
        member.start()
        assert q.get("/a")
        assert first.closed


def test_a_host_name_may_have_an_underscore(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    def look_up(host: str, *rest: Any, real: Any = socket.getaddrinfo, **keywords: Any) -> Any:
        assert host in ("quorate_1", "127.0.0.1")
        return real("127.0.0.1", *rest, **keywords)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    with quorate.connect(member.endpoint.replace("127.0.0.1", "quorate_1"), timeout=PATIENCE, environ={}) as q:
        assert q.register("underscore", "a", port=1, drain=0).address == "127.0.0.1"
