"""The driver of the commands `quorate` and `consul`. Each holder is a process, which holds until its stdin ends."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from holders import serve

HOLD = "echo held; cat"
COMMANDS = {
    "lock": "quorate lock {path} -- sh -c",
    "elect": "quorate elect {path} {holder} -- sh -c",
    "register": "quorate service register {name} {holder} --address 127.0.0.1 --port 80 -- sh -c",
    "once": "quorate once {path} --per 1s -- sh -c",
    "consul-lock": "consul lock -pass-stdin {path}",
    "consul-semaphore": "consul lock -pass-stdin -n 2 {path}",
}


class ExitError(Exception):
    pass


@contextmanager
def hold(command: str, holder: str, path: str) -> Iterator[None]:
    program, *arguments = command.format(path=path, name=os.path.basename(path), holder=holder).split()
    line, pipe = [os.environ[program.upper()], *arguments, HOLD], subprocess.PIPE
    while True:
        process = subprocess.Popen(line, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0)
        assert process.stdout
        has_held = b"held\n" in iter(process.stdout.readline, b"")
        if has_held:
            yield
        _, errors = process.communicate()
        if process.returncode != 0:
            raise ExitError(process.returncode, errors)
        # Otherwise the last holder of the job has had this period.
        if has_held:
            return


serve({name: partial(hold, command) for name, command in COMMANDS.items()}, ExitError, lambda: None)
