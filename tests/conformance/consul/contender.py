"""A contender with py-consul's sessions, keys, transactions and agent. README.md has its commands."""

import base64
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

import consul

LOCK = "shared/.lock"
# Go's lock refuses a key with other flags.
LOCK_FLAGS = 0x2DDCCBC058A50C18
TTL_SECONDS = 15
RETRY_SECONDS = 0.1


def retry(call: Callable[..., Any], *arguments: object, **options: object) -> Any:  # noqa: ANN401
    while True:
        try:
            return call(*arguments, **options)
        except (OSError, consul.ConsulException) as error:
            if not isinstance(error, OSError) and not str(error).startswith(("424", "500")):
                raise
            print(f"repeating after: {error}", file=sys.stderr)
            time.sleep(RETRY_SECONDS)


class Contender:
    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.client = self.connect()
        self.changed = threading.Condition()
        self.app: Any = None
        self.workers: Any = []
        self.session: str = self.client.session.create(name=name, ttl=TTL_SECONDS)
        assert self.client.kv.put(f"kept/{name}", name, acquire=self.session)
        check, host = consul.Check.ttl("10m"), address.split(":")[0]
        assert self.client.agent.service.register("workers", name, address=host, port=80, check=check)
        self.ending = threading.Event()
        self.renewals = threading.Thread(target=self.renew, args=[self.connect()], daemon=True)
        self.renewals.start()
        for job in (self.follow_app, self.follow_workers):
            threading.Thread(target=job, args=[self.connect()], daemon=True).start()

    def connect(self) -> consul.Consul:
        host, port = self.address.split(":")
        client = consul.Consul(host, int(port))
        # The library sends no token with a transaction.
        client.http.session.headers["X-Consul-Token"] = client.token or ""
        return client

    def renew(self, client: consul.Consul) -> None:
        while not self.ending.wait(TTL_SECONDS / 3):
            retry(client.session.renew, self.session)

    def follow_app(self, client: consul.Consul) -> None:
        index = None
        while True:
            index, entry = retry(client.kv.get, "app", index=index)
            with self.changed:
                self.app = entry and entry["Value"].decode()
                self.changed.notify_all()

    def follow_workers(self, client: consul.Consul) -> None:
        index = None
        while True:
            index, workers = retry(client.health.service, "workers", passing=True, index=index)
            with self.changed:
                self.workers = workers
                self.changed.notify_all()

    def has_seen(self, note: str, count: int) -> bool:
        notes = [check["Output"] for worker in self.workers for check in worker["Checks"]]
        return self.app == note and notes.count(note) == count

    def holder(self, key: str) -> object:
        _, entry = retry(self.client.kv.get, key, consistency="consistent")
        return entry.get("Session")

    def lock(self) -> None:
        index = None
        while True:
            index, entry = retry(self.client.kv.get, LOCK, index=index)
            if entry is None or "Session" not in entry:
                if retry(self.client.kv.put, LOCK, self.name, flags=LOCK_FLAGS, acquire=self.session):
                    return
                index = None

    def count(self) -> int:
        _, entry = retry(self.client.kv.get, "counter")
        seen = int(entry["Value"])
        value = base64.b64encode(str(seen + 1).encode()).decode()
        fence = {"Verb": "check-session", "Key": LOCK, "Session": self.session}
        write = {"Verb": "cas", "Key": "counter", "Value": value, "Index": entry["ModifyIndex"]}
        try:
            retry(self.client.txn.put, [{"KV": fence}, {"KV": write}])
        except consul.exceptions.ClientError as error:
            # A repeated write finds the index that its first attempt made.
            assert "index is stale" in str(error) and "session" not in str(error), error
        return seen

    def answer(self, command: list[str]) -> object:
        match command:
            case ["lock"]:
                self.lock()
                return "locked"
            case ["count"]:
                return self.count()
            case ["unlock"]:
                assert self.holder(LOCK) == self.session, "the lock is lost"
                retry(self.client.kv.put, LOCK, None, flags=LOCK_FLAGS, release=self.session)
                return "unlocked"
            case ["report", note]:
                assert retry(self.client.agent.check.ttl_pass, f"service:{self.name}", note)
                return "reported"
            case ["follow", note, count]:
                with self.changed:
                    self.changed.wait_for(lambda: self.has_seen(note, int(count)))
                return "followed"
            case ["session"]:
                assert self.holder(f"kept/{self.name}") == self.session, "the kept lock is lost"
                return retry(self.client.session.renew, self.session)["ID"]
        raise ValueError(f"unknown command {command}")


def end_program(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main() -> None:
    name, address = sys.argv[1:]
    threading.excepthook = end_program
    contender = Contender(name, address)
    print("ready", flush=True)
    for line in sys.stdin:
        print(contender.answer(line.split()), flush=True)
    retry(contender.client.agent.service.deregister, name)
    # A renewal of the destroyed session would fail.
    contender.ending.set()
    contender.renewals.join()
    retry(contender.client.session.destroy, contender.session)


if __name__ == "__main__":
    main()
