"""The plain transport. The conformance suite covers the transport for asyncio."""

import contextlib
import os
import ssl
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx
import pytest

import quorate
from quorate.httpx import Transport
from support import PATIENCE


@contextlib.contextmanager
def serve(status: int, tls: ssl.SSLContext | None = None) -> Iterator[int]:
    class Handler(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(status)
            self.send_header("Echo", f"{self.headers['Host']}{self.path} {body.decode()}")
            self.send_header("Content-Length", "0")
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@pytest.fixture(autouse=True)
def patient_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.httpx.CONNECT_WITHIN_S", PATIENCE)


def test_only_a_body_in_memory_is_repeated_and_other_hosts_pass(q: quorate.Client) -> None:
    with serve(503) as bad, serve(200) as good:
        q.register("web", "bad", address="127.0.0.1", port=bad, zone="near", drain=0)
        q.register("web", "good", address="127.0.0.1", port=good, drain=0)
        transport = Transport(q.service("web", prefer_zone="near"), q.service("empty"))
        with httpx.Client(transport=transport, timeout=PATIENCE) as http:
            response = http.put("http://web/a%2Fb?c", content="x")
            assert (response.status_code, response.headers["Echo"], response.url.host) == (200, "web/a%2Fb?c x", "web")
            assert http.put("http://web/", content=iter([b"x"]), headers={"Content-Length": "1"}).status_code == 503
            assert http.put(f"http://127.0.0.1:{bad}/").status_code == 503
            with pytest.raises(httpx.ConnectError, match="no healthy instance"):
                http.put("http://empty/")


@pytest.mark.usefixtures("seeded_draws")
def test_a_canary_gets_its_share_of_requests_and_picks(q: quorate.Client) -> None:
    with serve(200) as stable, serve(202) as canary:
        q.register("drawn", "stable", address="127.0.0.1", port=stable, weight=99, ttl=600, drain=0)
        q.register("drawn", "canary", address="127.0.0.1", port=canary, weight=1, ttl=600, drain=0)
        service = q.service("drawn")
        with httpx.Client(transport=Transport(service), timeout=PATIENCE) as http:
            statuses = [http.put("http://drawn/", content="x").status_code for _ in range(2000)]
        picks = [service.pick().id for _ in range(20_000)]
    assert 10 <= statuses.count(202) <= 30
    assert 160 <= picks.count("canary") <= 240


def test_tls_checks_the_name_of_the_service(q: quorate.Client, tmp_path: Path) -> None:
    for command in ("ca", "member n1 --host secure"):
        program = os.environ.get("QUORATE_BIN") or "quorate"
        subprocess.run([program, "cert", *command.split()], cwd=tmp_path, check=True, capture_output=True)
    tls, folder = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), tmp_path / "certs/n1"
    tls.load_cert_chain(folder / "member.crt", folder / "member.key")
    with serve(200, tls) as port:
        for name in ("secure", "other"):
            q.register(name, "a", address="127.0.0.1", port=port, drain=0)
        verify = ssl.create_default_context(cafile=folder / "ca.crt")
        transport = Transport(q.service("secure"), q.service("other"), verify=verify)
        with httpx.Client(transport=transport, timeout=PATIENCE) as http:
            assert http.put("https://secure/").status_code == 200
            with pytest.raises(httpx.ConnectError, match="not valid for 'other'"):
                http.put("https://other/")
