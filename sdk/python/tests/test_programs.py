"""Runs the examples, and other whole programs."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from support import PATIENCE

HOME = Path(__file__).parent.parent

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


def test_discovery_example() -> None:
    assert output_of(start(HOME / "examples/discovery.py")).endswith(" says hello\n")


def test_config_example(quorate_client: quorate.Client) -> None:
    # A program inherits an ignored SIGINT, as from a shell's background job, but not a handler.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    program = start(HOME / "examples/config.py")
    signal.signal(signal.SIGINT, before)
    try:
        assert program.stdout
        assert program.stdout.readline() == "the pool has 10 connections\n"
        quorate_client.put("/config/pool", "many")
        assert program.stdout.readline().startswith("ignoring b'many'")
        quorate_client.put("/config/pool", "40")
        assert program.stdout.readline() == "the pool has 40 connections\n"
    finally:
        program.send_signal(signal.SIGINT)
        output_of(program)


def test_fork() -> None:
    assert output_of(start("-W", "ignore::DeprecationWarning", HOME / "tests/forking.py", "5")) == "done\n"


def test_a_program_ends_without_close() -> None:
    code = "import quorate; q = quorate.connect(timeout=60); q.lock('a'); q.cache('/a'); q.service('a'); print('done')"
    assert output_of(start("-c", code)) == "done\n"
