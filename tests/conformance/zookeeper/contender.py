"""A contender with kazoo's Lock, Election, DataWatch, ChildrenWatch and transactions. README.md has its commands."""

import sys
import threading

from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError
from kazoo.recipe.lock import Lock
from kazoo.retry import KazooRetry


class SharedLock(Lock):
    """Names its nodes as Curator and go-zookeeper do, so that all three respect each other."""

    _NODE_NAME = "-lock-"


class Candidate:
    def __init__(self, client: KazooClient, name: str) -> None:
        self.elected = threading.Event()
        self.resigned = threading.Event()
        election = client.Election("/election", name)
        self.thread = threading.Thread(target=election.run, args=[self.lead], daemon=True)
        self.thread.start()

    def lead(self) -> None:
        self.elected.set()
        self.resigned.wait()


class Contender:
    candidate: Candidate

    def __init__(self, client: KazooClient, name: str) -> None:
        self.client = client
        self.name = name
        self.lock = SharedLock(client, "/lock", name, extra_lock_patterns=["-lock-"])
        self.changed = threading.Condition()
        self.data = b""
        self.children: list[str] = []
        client.create(f"/members/{name}", ephemeral=True)
        client.DataWatch("/app", self.on_data)
        client.ChildrenWatch("/app", self.on_children)

    def on_data(self, data: bytes, _stat: object) -> None:
        with self.changed:
            self.data = data
            self.changed.notify_all()

    def on_children(self, children: list[str]) -> None:
        with self.changed:
            self.children = children
            self.changed.notify_all()

    def write_counter(self, version: int) -> None:
        transaction = self.client.transaction()
        transaction.check("/counter", version)
        transaction.set_data("/counter", self.name.encode())
        checked, _ = transaction.commit()
        # A repeated write finds the version that its first attempt made.
        assert checked is True or isinstance(checked, BadVersionError), checked

    def answer(self, command: list[str]) -> object:
        match command:
            case ["lock"]:
                assert self.lock.acquire()
                return "locked"
            case ["count"]:
                _, stat = self.client.retry(self.client.get, "/counter")
                self.client.retry(self.write_counter, stat.version)
                return stat.version
            case ["unlock"]:
                self.lock.release()
                return "unlocked"
            case ["follow", wanted]:
                with self.changed:
                    self.changed.wait_for(lambda: (self.data, self.children) == (wanted.encode(), [wanted]))
                return "followed"
            case ["session"]:
                _, stat = self.client.retry(self.client.get, f"/members/{self.name}")
                assert stat.ephemeralOwner == self.client.client_id[0], stat
                return stat.ephemeralOwner
            case ["campaign"]:
                self.candidate = Candidate(self.client, self.name)
                return "campaigning"
            case ["lead"]:
                self.candidate.elected.wait()
                return "leading"
            case ["led"]:
                return str(self.candidate.elected.is_set()).lower()
            case ["resign"]:
                self.candidate.resigned.set()
                self.candidate.thread.join()
                return "resigned"
        raise ValueError(f"unknown command {command}")


def main() -> None:
    name, hosts, timeout_ms = sys.argv[1:]
    retry = KazooRetry(max_tries=-1, max_delay=0.5)
    # With shuffled hosts, kazoo may return to the paused server, and wait there until its session has ended.
    client = KazooClient(hosts, timeout=int(timeout_ms) / 1000, command_retry=retry, randomize_hosts=False)
    client.start(timeout=60)
    contender = Contender(client, name)
    print("ready", flush=True)
    for line in sys.stdin:
        print(contender.answer(line.split()), flush=True)
    client.stop()


if __name__ == "__main__":
    main()
