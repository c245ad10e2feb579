"""Unmodified clients of etcd's JSON gateway: gateway.py LEADER FOLLOWER FOLLOWER PID_OF_LEADER.

etcd3gw, etcd3-py and curl each count up a key by compare-and-swap, and watch it. In the middle, this script kills the
leader. No increment may be lost or doubled, no watch may miss one, and leases and locks must survive.
"""

import base64
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import etcd3
import etcd3gw
import requests
from etcd3.errors import Etcd3Exception
from etcd3gw.exceptions import Etcd3Exception as GatewayError

MEMBERS = [address.rsplit(":", 1) for address in sys.argv[1:4]]
COUNT = 60
FAILURES = (Etcd3Exception, GatewayError, requests.RequestException, subprocess.CalledProcessError)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Gateway:
    key = "/etcd3gw"

    def __init__(self, member: int) -> None:
        self.client = etcd3gw.client(host=MEMBERS[member][0], port=int(MEMBERS[member][1]))

    def read(self) -> int:
        return int(self.client.get(self.key)[0])

    def swap(self, old: int) -> None:
        self.client.replace(self.key, str(old), str(old + 1))

    def watch(self) -> Iterator[int]:
        events, cancel = self.client.watch(self.key, start_revision=1)
        try:
            yield from (int(event["kv"]["value"]) for event in events)
        finally:
            cancel()


class Py:
    key = "/etcd3-py"

    def __init__(self, member: int) -> None:
        self.client = etcd3.Client(MEMBERS[member][0], int(MEMBERS[member][1]), timeout=60)

    def read(self) -> int:
        return int(self.client.range(self.key).kvs[0].value)

    def swap(self, old: int) -> None:
        txn = self.client.Txn()
        txn.compare(txn.key(self.key).value == str(old)).success(txn.put(self.key, str(old + 1))).commit()

    def watch(self) -> Iterator[int]:
        for answer in self.client.watch_create(self.key, start_revision=1):
            yield from (int(event.kv.value) for event in (answer.events if "events" in answer else []))


class Curl:
    key = "/curl"

    def __init__(self, member: int) -> None:
        self.address = ":".join(MEMBERS[member])

    def command(self, path: str, request: object) -> list[str]:
        return ["curl", "-sfN", f"{self.address}/v3/{path}", "-d", json.dumps(request)]

    def read(self) -> int:
        answer = json.loads(subprocess.check_output(self.command("kv/range", {"key": encode(self.key)})))
        return int(base64.b64decode(answer["kvs"][0]["value"]))

    def swap(self, old: int) -> None:
        compare = {"key": encode(self.key), "target": "VALUE", "value": encode(str(old))}
        put = {"request_put": {"key": encode(self.key), "value": encode(str(old + 1))}}
        subprocess.check_output(self.command("kv/txn", {"compare": [compare], "success": [put]}))

    def watch(self) -> Iterator[int]:
        create = {"create_request": {"key": encode(self.key), "start_revision": 1}}
        with subprocess.Popen(self.command("watch", create), stdout=subprocess.PIPE) as curl:
            try:
                for line in curl.stdout or []:
                    events = json.loads(line)["result"].get("events", [])
                    yield from (int(base64.b64decode(event["kv"]["value"])) for event in events)
            finally:
                curl.kill()


Counter = Gateway | Py | Curl


def connect(kind: Callable[[int], Counter], member: int) -> Counter:
    """etcd3-py gives /version 300 ms, which a busy machine may miss."""
    for _ in range(20):
        try:
            return kind(member)
        except AttributeError:
            continue
    raise TimeoutError("no answer to /version")


def count_up(clients: list[Counter]) -> int:
    """Begins at the leader, and moves to a follower after a failure. Returns the number of failures."""
    failures, deadline = 0, time.monotonic() + 120
    while True:
        client = clients[0 if failures == 0 else 1 + failures % 2]
        try:
            if (value := client.read()) == COUNT:
                return failures
            if value == COUNT // 2:
                os.kill(int(sys.argv[4]), signal.SIGKILL)
            client.swap(value)
        except FAILURES:
            failures += 1
            assert time.monotonic() < deadline


def main() -> None:
    clients = [[connect(kind, member) for member in range(3)] for kind in (Gateway, Py, Curl)]
    gateway, py = Gateway(1).client, clients[1][2]
    assert isinstance(py, Py)
    assert len(gateway.members()) == 3 and gateway.status()["version"] == "3.6.0"
    lease, lock, py_lock = gateway.lease(ttl=600), gateway.lock("job", ttl=600), py.client.Lock("job", lock_ttl=600)
    assert gateway.put("/leased", "x", lease=lease) and lock.acquire() and not gateway.lock("job").acquire()
    py_lock.acquire()
    for each in clients:
        assert gateway.create(each[0].key, "0")

    with ThreadPoolExecutor(6) as threads:
        watched = [threads.submit(lambda events: list(islice(events, COUNT + 1)), each[2].watch()) for each in clients]
        failures = list(threads.map(count_up, clients))
        for events in watched:
            assert events.result(60) == list(range(COUNT + 1))
    assert all(failures), "each client must have met the killed leader"

    assert lease.refresh() == 600 and lease.keys() == [b"/leased"] and lease.revoke() and gateway.get("/leased") == []
    assert lock.is_acquired() and lock.release() and py_lock.is_acquired
    py_lock.release()
    print(f"each client counted to {COUNT}; requests that met the killed leader: {failures}")


main()
