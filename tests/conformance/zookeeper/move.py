"""Moves java/Journal.java from ZooKeeper to Quorate and back, as docs/move/zookeeper.md says. README.md has more."""

import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from kazoo.client import KazooClient

# The program appends to both. It empties the queue again, so only the parent's counter has the last number.
LOG = "/app/log"
QUEUE = "/app/queue"
PATIENCE_SECONDS = 60


def split(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


class Relay:
    """Forwards TCP connections to one server at a time."""

    def __init__(self, address: str, server: str) -> None:
        self.listener = socket.create_server(split(address))
        self.server = server
        self.clients: list[socket.socket] = []
        self.lock = threading.Lock()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            with self.lock:
                server = socket.create_connection(split(self.server))
                self.clients.append(client)
            threading.Thread(target=self.forward, args=(client, server), daemon=True).start()
            threading.Thread(target=self.forward, args=(server, client), daemon=True).start()

    @staticmethod
    def forward(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def switch(self, server: str) -> None:
        """Breaks all connections. New ones go to `server`."""
        with self.lock:
            self.server = server
            for client in self.clients:
                with suppress(OSError):
                    client.shutdown(socket.SHUT_RDWR)


class Journal:
    """Drives the program, and remembers its acknowledged writes across its restarts."""

    def __init__(self, command: list[str]) -> None:
        self.command = command
        self.entries: dict[str, str] = {}
        self.last_numbers = {LOG: -1, QUEUE: -1}

    @contextmanager
    def running(self, server: str) -> Iterator[None]:
        pipe = subprocess.PIPE
        with subprocess.Popen([*self.command, server], stdin=pipe, stdout=pipe, text=True) as self.process:
            try:
                assert self.line() == "ready"
                yield
            except Exception:
                self.process.kill()
                raise
        assert self.process.returncode == 0, f"the program ended with {self.process.returncode}"

    def line(self) -> str:
        assert self.process.stdout
        return self.process.stdout.readline().strip()

    def ask(self, command: str) -> str:
        print(command, file=self.process.stdin, flush=True)
        answer = self.line()
        assert answer, f"the program has ended at `{command}`"
        return answer

    def append(self, parent: str, data: str) -> str:
        path = self.ask(f"append {parent} {data}")
        number = int(path.rsplit("-", 1)[1])
        assert number > self.last_numbers[parent], f"{path} came after number {self.last_numbers[parent]}"
        self.last_numbers[parent] = number
        self.entries[path] = data
        return path

    def delete(self, path: str) -> None:
        self.ask(f"delete {path}")
        del self.entries[path]

    def work(self, stage: str) -> None:
        """Adds entries, and changes and deletes the oldest ones, which an earlier stage may have written."""
        for count in range(20):
            newest = self.append(LOG, f"{stage}-{count}")
            self.delete(self.append(QUEUE, stage))
        self.delete(newest)
        self.delete(min(self.entries))
        oldest = min(self.entries)
        self.ask(f"set {oldest} {stage}")
        self.entries[oldest] = stage

    def verify(self, server: str) -> None:
        """The server must have exactly the acknowledged entries."""
        with session(server) as client:
            paths = [f"{parent}/{name}" for parent in (LOG, QUEUE) for name in client.get_children(parent)]
            found = {path: client.get(path)[0].decode() for path in paths}
        assert found == self.entries, f"{server} differs in {sorted(found.items() ^ self.entries.items())}"
        print(f"{server} has all {len(found)} entries. The last numbers are {self.last_numbers}")


@contextmanager
def session(server: str) -> Iterator[KazooClient]:
    client = KazooClient(server, timeout=40)
    client.start(PATIENCE_SECONDS)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def wait_for_members(server: str, wanted: list[str]) -> None:
    """Waits until the server has exactly these ephemeral nodes."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    with session(server) as client:
        while (found := client.get_children("/members")) != wanted:
            assert time.monotonic() < deadline, f"{server} has the members {found}, not {wanted}"
            time.sleep(0.1)


def quorate(*arguments: str, code: int = 0) -> None:
    print("$ quorate", *arguments, flush=True)
    ended = subprocess.run(["quorate", *arguments], stdin=subprocess.DEVNULL, check=False)
    assert ended.returncode == code, f"the command ended with {ended.returncode}"


def move_with_restart(journal: Journal, zookeeper: str, member: str) -> None:
    with journal.running(zookeeper):
        wait_for_members(zookeeper, ["journal"])
        journal.work("before-import")
        quorate("import", "zookeeper", "--from", zookeeper)
        journal.work("after-import")
    quorate("import", "zookeeper", "--from", zookeeper, "--overwrite")
    journal.verify(member)
    with journal.running(member):
        journal.work("at-quorate")


def move_without_restart(journal: Journal, zookeeper: str, member: str, relay_address: str) -> None:
    relay = Relay(relay_address, zookeeper)
    with journal.running(relay_address):
        wait_for_members(zookeeper, ["journal"])
        journal.work("before-import")
        quorate("import", "zookeeper", "--from", zookeeper)
        journal.work("after-import")
        quorate("import", "zookeeper", "--from", zookeeper, "--overwrite", code=4)
        quorate("import", "zookeeper", "--from", zookeeper, "--overwrite", "--accept-sessions")
        relay.switch(member)
        switched = time.monotonic()
        journal.ask("expire")
        wait_for_members(member, ["journal"])
        print(f"the program has registered again {time.monotonic() - switched:.1f} s after the switch")
        journal.verify(member)
        journal.work("at-quorate")
    # ZooKeeper keeps the session that the relay has cut off until its timeout.
    wait_for_members(zookeeper, [])


def go_back(journal: Journal, zookeeper: str) -> None:
    quorate("export", "zookeeper", "--to", zookeeper, "--overwrite")
    journal.verify(zookeeper)
    with journal.running(zookeeper):
        journal.work("back")
    journal.verify(zookeeper)


def main() -> None:
    zookeeper, member, relay_address, *command = sys.argv[1:]
    journal = Journal(command)
    if relay_address == "none":
        move_with_restart(journal, zookeeper, member)
    else:
        move_without_restart(journal, zookeeper, member, relay_address)
    go_back(journal, zookeeper)


if __name__ == "__main__":
    main()
