"""Forks while threads use the client. It runs as a program, so a crash or a hang cannot harm the test runner."""

import faulthandler
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import quorate

FORKS = int(sys.argv[1])


def keep_writing(q: quorate.Client, key: str, done: threading.Event) -> int:
    writes = 0
    while not done.is_set():
        q.put(key, "")
        writes += 1
    return writes


def child(q: quorate.Client, guard: quorate.Guard, watch: quorate.Watch) -> None:
    signal.alarm(60)
    assert guard.lost
    try:
        watch.next()
    except quorate.Closed as error:
        q.put("/children", str(error))
    with q.lock("child") as own:
        own.put("/children", "")
    # The exit leaves the parent's `with` blocks, and must release nothing of the parent.
    sys.exit()


def main() -> None:
    faulthandler.register(signal.SIGALRM, chain=True)
    done = threading.Event()
    with quorate.connect(timeout=60) as q, q.lock("parent", ttl=60) as guard, q.watch("/children") as watch:
        pool = ThreadPoolExecutor()
        writers = {key: pool.submit(keep_writing, q, key, done) for key in ("/a", "/b")}
        try:
            for _ in range(FORKS):
                if not (pid := os.fork()):
                    child(q, guard, watch)
                assert os.waitpid(pid, 0)[1] == 0
                # With the parent's client id, the cluster would take a write of the child for a repetition.
                first, second = (watch.next(60).changes[0].kv for _ in range(2))
                assert first
                assert second
                assert "before a fork" in first.text
        finally:
            done.set()
        for key, writer in writers.items():
            assert writer.result() == sum(kv.version for kv in q.scan(key))
        guard.put("/parent", "still the holder")
    print("done")


main()
