"""Finds the address at which other hosts reach this one: the local end of the route to a member."""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import socket
from urllib.parse import unquote

from quorate._calls import SILENCE_S, STATUS
from quorate._connection import Connection, Metadata
from quorate._errors import Failure
from quorate._io import ASYNC
from quorate._runtime import Runtime
from quorate._wire.admin_pb2 import StatusRequest


def is_unspecified(address: str) -> bool:
    try:
        return ipaddress.ip_address(address.strip("[]")).is_unspecified
    except ValueError:
        return not address


def is_loopback(address: str) -> bool:
    return ipaddress.ip_address(address).is_loopback


def is_gone(address: str) -> bool:
    """Whether the host has lost an address, as after a new lease of DHCP."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


def local_end(authority: str) -> str:
    """Connecting a UDP socket only chooses the route, and sends nothing. The lookup of a name may block."""
    host, _, port = authority.rpartition(":")
    faults: list[OSError] = []
    for family, kind, *_, address in socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_DGRAM):
        try:
            with socket.socket(family, kind) as probe:
                probe.connect(address)
                return str(probe.getsockname()[0]).partition("%")[0]
        except OSError as error:
            faults.append(error)
    raise faults[0]


async def find_own_address(runtime: Runtime, connection: Connection, metadata: Metadata) -> str:
    member = unquote(connection.target.partition(":")[2].lstrip("/"))
    try:
        own = await runtime.off_loop(lambda: local_end(member))
    except OSError as error:
        raise Failure(f"cannot find the own address on the route to {connection.address}: {error}") from None
    if not is_loopback(own):
        return own
    # A program beside a member of a real cluster must not publish loopback.
    try:
        status = await connection.send(ASYNC, STATUS, StatusRequest(), metadata, SILENCE_S)
    except Failure as failure:
        if failure.temporary or failure.reason == "UNAUTHENTICATED":
            raise
        return own
    with contextlib.suppress(OSError, ValueError):
        public = await runtime.off_loop(lambda: local_end(status.member.client_address))
        return own if is_loopback(public) else public
    return own
