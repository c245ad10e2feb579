"""Runs the examples, and other whole programs."""

import json
import socket
import subprocess
import sys
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import quorate
from greeters import Fleet
from support import HOME, PATIENCE, eventually

pytestmark = pytest.mark.usefixtures("quorate_member")


def start(*arguments: str | Path) -> subprocess.Popen[str]:
    return subprocess.Popen([sys.executable, *arguments], stdout=subprocess.PIPE, text=True)


def output_of(program: subprocess.Popen[str]) -> str:
    try:
        output, _ = program.communicate(timeout=2 * PATIENCE)
    finally:
        program.kill()
    assert program.returncode == 0
    return output


def test_lock_example() -> None:
    programs = [start(HOME / "examples/lock.py") for _ in range(3)]
    assert sorted(map(output_of, programs)) == [f"the counter is {value}\n" for value in (1, 2, 3)]


def test_a_plain_program_loads_only_what_it_uses() -> None:
    code = """
import quorate, sys
quorate.connect(timeout=60).cache("/t")
print({"quorate.aio", "zoneinfo"} & set(sys.modules), quorate.aio.connect.__name__, hasattr(quorate, "other"))
"""
    assert output_of(start("-c", code)) == "set() connect False\n"


def test_fork() -> None:
    assert output_of(start("-W", "ignore::DeprecationWarning", HOME / "tests/forking.py", "5")) == "done\n"


def test_a_holder_that_forks_often_keeps_its_lock() -> None:
    assert output_of(start(HOME / "tests/spawning.py")) == "done\n"


def test_a_fork_after_a_call_by_name(quorate_client: quorate.Client) -> None:
    code = """
import os, quorate, sys, traceback
sys.path.append(sys.argv[1])
from support import eventually

def polls():
    return any("_poll_connectivity" in str(traceback.extract_stack(each)) for each in sys._current_frames().values())

quorate._grpc.plain._POLL_S = 1.5  # for a busy machine
q = quorate.connect(timeout=60)
hello = q.grpc_channel("greeter").unary_unary("/test.Greeter/Hello")
os.register_at_fork(after_in_parent=lambda: print(polls()))
hello(b"x")
eventually(polls)
if not (child := os.fork()):
    q.get("/a")
    os._exit(0)
print(os.waitpid(child, 0)[1], hello(b"x").decode())
"""
    with Fleet(quorate_client) as fleet:
        fleet.add("a")
        assert output_of(start("-W", "ignore::DeprecationWarning", "-c", code, HOME / "tests")) == "False\n0 a:x\n"


def test_a_normal_exit_closes_the_client(quorate_client: quorate.Client) -> None:
    code = "import quorate; q = quorate.connect(timeout=60); q.lock('a', ttl=600); q.cache('/a'); q.service('a')"
    output_of(start("-c", code + "; q.register('a', 'a', address='h', port=1, ttl=600)"))
    assert list(quorate_client.scan()) == []


@pytest.mark.parametrize("lacks", [False, True])
def test_gevent_survives_a_grpc_without_the_private_names(lacks: bool) -> None:
    code = f"""
import gevent.monkey
gevent.monkey.patch_all()
import logging, quorate, sys
logging.basicConfig(stream=sys.stdout)
quorate._gevent._HELPER_NEEDS += ("renamed",) * {lacks}
with quorate.connect(timeout=60) as q:
    print(q.get("/a"), q._core().caller.endpoints.take().meter.is_connected())
"""
    output = output_of(start("-c", code))
    assert ("this version of grpcio" in output, output.splitlines()[-1]) == (lacks, "None True")


PRELOADED = [f"-k gevent --preload {patch}" for patch in ("", "-e PATCH=1", "-e PATCH=grpc")]


@pytest.mark.parametrize("options", ["-k gevent", "--preload", *PRELOADED])
def test_two_workers_of_gunicorn(quorate_client: quorate.Client, options: str) -> None:
    q, workers = quorate_client, set[int]()

    def both_have_the_change() -> bool:
        assert server.poll() is None
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as http:
            http.request("GET", "/")
            worker, *values = json.load(http.getresponse())
        if values == ["2", 2, 2, ["a"]]:
            workers.add(worker)
        return len(workers) == 2

    q.put("/size", "1")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        limits = f"--timeout 0 --graceful-timeout {PATIENCE}"
        arguments = f"-m gunicorn -w 2 {limits} --no-control-socket -b fd://{listener.fileno()} {options} hosted:app"
        server = subprocess.Popen(
            [sys.executable, *arguments.split()], cwd=HOME / "tests", pass_fds=[listener.fileno()], text=True
        )
    try:
        both_have_the_change()
        q.put("/size", "2")
        eventually(both_have_the_change)
    finally:
        server.terminate()
        stopped_at = time.monotonic()
        output_of(server)
    assert time.monotonic() - stopped_at < PATIENCE, "gunicorn has killed a worker that hung"
    assert q.get("/services/hosted/a") is None
