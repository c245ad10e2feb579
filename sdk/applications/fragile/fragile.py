"""A reader that fails as its configuration says."""

import os
import queue
import signal
import sys
import threading
from dataclasses import dataclass

import quorate


@dataclass
class Settings:
    mode: str


def apply(change: quorate.ConfigChange[Settings]) -> None:
    # With one write, no line of the log can come in between.
    os.write(1, f"mode {change.value.mode}\n".encode())
    match change.value.mode:
        case "raise":
            raise ValueError("hunter2")
        case "refuse":
            config.refuse("the pool is too small")
        case "crash":
            os._exit(1)
        case "exit":
            ends.put(0)
        case "fatal":
            ends.put("fatal")
        case "hang":
            threading.Event().wait()


ends: queue.SimpleQueue[int | str] = queue.SimpleQueue()
signal.signal(signal.SIGTERM, lambda *_: ends.put(0))
with quorate.connect() as q:
    config = q.config(os.environ["CONFIG"], Settings)
    config.on_change(apply)
    sys.exit(ends.get())
