from concurrent.futures import ThreadPoolExecutor
from unittest.mock import MagicMock

import pytest

import quorate
from quorate._discovery import Resolver
from quorate._wire import discovery_pb2 as wire
from support import PATIENCE, eventually


def test_a_report_leaves_a_successor_alone(q: quorate.Client) -> None:
    key = "/services/replaced/a"
    # With this TTL, no heartbeat tells the old registration that it was replaced.
    old = q.register("replaced", "a", address="127.0.0.1", port=1, ttl=3600, drain=0)
    q.delete(key)
    q.register("replaced", "a", address="127.0.0.1", port=1, ttl=3600, drain=0)
    before = q.get(key)
    with ThreadPoolExecutor() as pool, old:
        report = pool.submit(old.report, "critical", "shutting down")
        eventually(lambda: report.done() or old.state != "registered")
    assert q.get(key) == before
    assert isinstance(report.exception(PATIENCE), quorate.OutcomeUnknown)


def test_a_report_returns_when_the_cluster_has_it(q: quorate.Client) -> None:
    with q.register("reports", "a", address="127.0.0.1", port=1, ttl=3600, drain=0) as me:
        with pytest.raises(quorate.InvalidArgument, match="1024 bytes"):
            me.report("critical", "ä" * 513)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda number: me.report("warning", str(number)), range(8)))
        me.report("critical", "the disk is full")
        stored = q.get("/services/reports/a")
        assert stored
        assert "the disk is full" in stored.text


def test_a_reported_failure_decides_the_trial(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1.0
    monkeypatch.setattr("quorate._balance.time", MagicMock(monotonic=lambda: now))
    for zone in ("near", "far"):
        q.register("trials", zone, address="127.0.0.1", port=1, zone=zone, drain=0)
    service = q.service("trials", prefer_zone="near")
    far, near = service.instances
    for rest in (0.5, 1):
        service.report_failure(near)
        now += 0.7 * rest
        assert service.pick() == far
        now += 0.6 * rest
        assert [service.pick(), service.pick()] == [near, far]


def test_expired_instances_are_not_preferred() -> None:
    # A member lists expired instances only after a large outage, so this test makes the messages.
    resolver = Resolver(MagicMock(), wire.WatchServiceRequest(), "east")
    resolver.file = None

    def picks_after(instance: wire.Instance) -> set[str]:
        resolver.received(MagicMock(), wire.WatchServiceResponse(protected=True, changed=[instance]))
        return {resolver.pick().instance.id for _ in range(200)}

    assert picks_after(wire.Instance(id="expired", zone="east", expired=True)) == {"expired"}
    assert picks_after(wire.Instance(id="far", zone="west")) == {"far"}
    assert picks_after(wire.Instance(id="near", zone="east")) == {"near"}
