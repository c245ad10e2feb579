"""The choice between the endpoints. A client stays with one until it fails, and then takes the next that is rested.

An endpoint that fails gets a new connection, because its name or its balancer may lead to another member.
"""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass

from quorate._addresses import Name, is_name
from quorate._connection import Connection
from quorate._errors import Closed, EndpointUnusable, Failure, Kind
from quorate._io import entropy
from quorate._settings import Settings

# A broken endpoint rests up to twice this time. The limit doubles with each further failure.
_REST_S = 0.1
_REST_MAX_S = 5.0
# The search for the leader avoids an endpoint that has failed this recently. Its status may pass where calls do not.
_DISTRUST_S = 600.0


def backoff(failures: int, longest: float) -> float:
    return entropy.random() * min(0.01 * (1 << min(failures, 16)), longest)


@dataclass(eq=False)
class _Endpoint:
    address: str
    # None if the host is an IP address.
    name: Name | None
    connection: Connection | None = None
    failures: int = 0
    rests_until: float = 0.0
    last_failure: Failure | None = None


class Endpoints:
    def __init__(self, settings: Settings) -> None:
        self._tls = settings.tls
        self._all = {each: _Endpoint(each, Name(each) if is_name(each) else None) for each in settings.endpoints}
        self.addresses = tuple(self._all)
        self._order = list(self._all.values())
        entropy.shuffle(self._order)
        self._open: set[Connection] = set()
        self._lock = threading.Lock()
        self._closed = False

    @property
    def has_alternative(self) -> bool:
        """Whether a new connection may reach another member, so that an attempt should leave time for it.

        A single address may be a balancer or one slow member. It gets the whole time after its first failure.
        """
        first, *others = self._all.values()
        return bool(others or not first.last_failure or (first.name and len(first.name.targets) > 1))

    def name_of(self, connection: Connection) -> Name | None:
        return self._all[connection.address].name

    def take(self, preferred: Connection | None = None) -> Connection:
        """Returns `preferred` if it is open, or else the current connection. The caller must `give_back` it."""
        with self._lock:
            if self._closed:
                raise Failure("the client is closed", Kind.GIVE_UP, temporary=False, raises=Closed)
            if preferred and not preferred.closed:
                preferred.users += 1
                return preferred
            endpoint = self._order[0]
            if endpoint.rests_until:
                now = time.monotonic()
                endpoint = min(self._order, key=lambda each: max(each.rests_until, now))
                at = self._order.index(endpoint)
                self._order = self._order[at:] + self._order[:at]
            return self._take_at(endpoint)

    def _take_at(self, endpoint: _Endpoint) -> Connection:
        connection = endpoint.connection
        if connection and connection.has_dropped():
            connection.retired = True
            if not connection.users:
                connection.close()
        if not connection or connection.closed or connection.retired:
            connection = endpoint.connection = Connection(endpoint.address, self._tls)
            self._open = {connection, *(each for each in self._open if not each.closed)}
        connection.users += 1
        return connection

    def take_candidate(self, home: Connection, address: str) -> Connection | None:
        """Returns None if the client has left `home`, or must not move to this endpoint."""
        endpoint = self._all[address]
        with self._lock:
            if self._closed or self._order[0].connection is not home or endpoint is self._order[0]:
                return None
            if endpoint.rests_until and time.monotonic() < endpoint.rests_until + _DISTRUST_S:
                return None
            return self._take_at(endpoint)

    def settle(self, home: Connection, candidate: Connection, *, is_leader: bool) -> None:
        """Retires one of two taken connections, unless a failure has moved the client meanwhile."""
        endpoint = self._all[candidate.address]
        with self._lock:
            if self._order[0].connection is not home or endpoint.connection is not candidate:
                return
            if is_leader:
                self._order = [endpoint, *(each for each in self._order if each is not endpoint)]
            left = home if is_leader else candidate
            left.retired, self._all[left.address].connection = True, None

    def give_back(self, connection: Connection) -> None:
        with self._lock:
            connection.users -= 1
            connection.used_at = time.monotonic()
            unused = connection.retired and not connection.users
        if unused:
            connection.close()

    def succeeded(self, connection: Connection) -> None:
        endpoint = self._all[connection.address]
        if endpoint.last_failure and endpoint.connection is connection:
            with self._lock:
                endpoint.failures, endpoint.rests_until, endpoint.last_failure = 0, 0.0, None

    def failed(self, connection: Connection, failure: Failure) -> None:
        """Leaves the endpoint if the failure is its fault. Other calls on the connection go on."""
        broken = failure.temporary and failure.reason in (None, "SHUTTING_DOWN", "MEMBER_FAILED")
        if not broken and failure.reason not in ("NO_QUORUM", "DEADLINE"):
            self.succeeded(connection)
            return
        endpoint = self._all[connection.address]
        with self._lock:
            # Concurrent failures count once. A connection that a fork has closed says nothing about the member.
            if endpoint.connection is not connection or connection.closed:
                return
            endpoint.failures += broken
            longest = min(_REST_S * (1 << min(endpoint.failures, 6)), _REST_MAX_S) if broken else _REST_S
            endpoint.rests_until = time.monotonic() + longest * entropy.uniform(0.5, 1)
            endpoint.connection, endpoint.last_failure = None, failure
            connection.retired = True
            if self._order[0] is endpoint:
                self._order.append(self._order.pop(0))

    def all_unusable(self) -> bool:
        return all(each.last_failure and each.last_failure.raises is EndpointUnusable for each in self._all.values())

    def any_unusable(self) -> bool:
        return any(each.last_failure and each.last_failure.raises is EndpointUnusable for each in self._all.values())

    def describe(self, last: Failure) -> str:
        """Joins the last failure of a call with those of the other endpoints."""
        failures = [last, *(failure for each in self._all.values() if (failure := each.last_failure))]
        return "; ".join(dict.fromkeys(failure.message for failure in failures))

    def close(self) -> None:
        with self._lock:
            self._closed = True
        for connection in self._open:
            connection.close()
