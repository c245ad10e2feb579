"""The Python programs in the guides of the manual."""

from __future__ import annotations

import functools
import os
import re
import subprocess
import sys
import threading
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

from quorate.testing import Member
from support import MANUAL


def program_of(guide: str) -> str:
    [code] = re.findall(r"```python\n(.*?)```", (MANUAL / "docs/use" / guide).read_text(), re.DOTALL)
    return str(code)


def start(guide: str, member: Member) -> subprocess.Popen[str]:
    environ = {**os.environ, "QUORATE_ENDPOINTS": member.endpoint, "QUORATE_TIMEOUT": "1m"}
    return subprocess.Popen([sys.executable, "-uc", program_of(guide)], env=environ, stdout=subprocess.PIPE, text=True)


def test_a_service_is_called_by_name(member: Member, tmp_path: Path) -> None:
    (tmp_path / "hello").write_text("hello from orders")
    handler = functools.partial(SimpleHTTPRequestHandler, directory=str(tmp_path))
    with member.connect() as q, HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        q.register("orders", "orders-1", address="127.0.0.1", port=server.server_port, drain=0)
        assert start("discovery.md", member).communicate()[0] == "hello from orders\n"


def test_a_program_follows_its_configuration() -> None:
    with Member() as member, member.connect() as q:
        q.put("/config/orders/db/url", "db1")
        with start("configuration.md", member) as program:
            assert program.stdout
            assert program.stdout.readline() == "the database is db1\n"
            assert program.stdout.readline() == "the pool is 10\n"
            q.put("/config/orders/db/pool", "40")
            assert program.stdout.readline() == "the pool is 40\n"
            program.kill()


def test_the_leader_is_the_tested_one_of_the_readme() -> None:
    assert program_of("libraries.md") in (MANUAL / "sdk/python/README.md").read_text()
