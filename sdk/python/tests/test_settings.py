import codecs
import os
import subprocess
from pathlib import Path

import pytest

import quorate
from quorate._settings import Settings, resolve
from quorate.testing import Member
from support import PATIENCE


def settings(arguments: dict[str, str] | None = None, **variables: str) -> Settings:
    return resolve(None, None, arguments or {}, {f"QUORATE_{name}": value for name, value in variables.items()})


def login(found: Settings) -> tuple[str | None, str | None]:
    return found.user, found.secret.read() if found.secret else None


def test_endpoints_and_timeout() -> None:
    assert settings(ENDPOINTS="", USER="") == Settings(("127.0.0.1:2379",), 5, None, None, None)
    found = settings(ENDPOINTS="a, https://b:1/,::1 [::2]:3", TIMEOUT="1m30s")
    assert (found.endpoints, found.timeout) == (("a:2379", "b:1", "[::1]:2379", "[::2]:3"), 90)
    assert found.tls
    assert settings(TLS="required").tls
    assert not settings(TLS="optional").tls


def test_the_timeout_is_read_as_by_the_command_line() -> None:
    seconds = {"250ms": 0.25, "1m1.5s": 61.5, "1.s": 1, ".5s": 0.5, "1d1h": 90_000, "0s": 0.001, "1000000d": 864e6}
    assert {text: settings(TIMEOUT=text).timeout for text in seconds} == seconds
    for text in ("5", "1h30", "s", "5 s", " 5s", "1h 5m", "5us", "5S", "+5s", "-5s", "1.2.3s"):
        with pytest.raises(quorate.InvalidArgument, match=r"QUORATE_TIMEOUT .* a unit"):
            settings(TIMEOUT=text)


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_credentials_are_read_as_by_the_command_line(tmp_path: Path, line_end: str) -> None:
    file = tmp_path / "secret"
    file.write_bytes(f"\ufefffrom file {line_end}rest".encode())
    assert login(settings(USER="a:b:c")) == ("a", "b:c")
    assert login(settings(USER="a:b", PASSWORD="p \r\n")) == ("a:b", "p ")
    assert login(settings(USER="a", PASSWORD="p", PASSWORD_FILE=str(file))) == ("a", "from file ")
    assert login(settings({"token": "t\n"}, USER="a", PASSWORD="p")) == (None, "t")
    assert "hunter2" not in repr(settings(USER="a:hunter2"))


@pytest.mark.parametrize(
    ("variables", "cause"),
    [
        ({"AT": "prod"}, "set QUORATE_ENDPOINTS"),
        ({"ENDPOINTS": ","}, "empty"),
        ({"ENDPOINTS": "unix://a"}, "scheme"),
        ({"ENDPOINTS": "https://alice:hunter2,@a"}, "QUORATE_PASSWORD"),
        ({"TLS": "maybe"}, "QUORATE_TLS"),
        ({"TIMEOUT": "99999999999999999999999d"}, "too long"),
        ({"KEY": "k"}, "QUORATE_CERT"),
        ({"CA": __file__}, "no certificate in PEM form"),
        ({"CERT": __file__}, "cannot use the certificate"),
        ({"USER": "alice"}, "QUORATE_PASSWORD"),
        ({"USER": "alice:hunter2", "TOKEN": "hunter2"}, "both a user and a token"),
        ({"TOKEN": "hunter2 ä"}, "copy it again"),
    ],
)
def test_a_wrong_setting_is_named_without_its_secret(variables: dict[str, str], cause: str) -> None:
    with pytest.raises(quorate.InvalidArgument, match=cause) as raised:
        settings(None, **variables)
    assert "hunter2" not in str(raised.value)


def test_certificate_files(tmp_path: Path) -> None:
    def make(folder: Path, *commands: str) -> Path:
        folder.mkdir()
        for command in commands:
            program = os.environ.get("QUORATE_BIN") or "quorate"
            subprocess.run([program, "cert", *command.split()], cwd=folder, check=True, capture_output=True)
        return folder / "certs"

    own = make(tmp_path / "own", "ca", "member n1 --host 127.0.0.1", "client alice")
    other = make(tmp_path / "other", "ca", "client alice")
    for file in (own / "alice").iterdir():
        file.write_bytes(codecs.BOM_UTF8 + file.read_bytes().replace(b"\n", b"\r\n"))
    with Member(arguments=["--client-tls-dir", str(own / "n1")]) as member:
        quorate.connect(member.endpoint, tls_dir=own / "alice", timeout=PATIENCE, environ={}).close()
        with pytest.raises(quorate.EndpointUnusable, match="client certificate"):
            quorate.connect(member.endpoint, tls_dir=other / "alice", ca=own / "ca.crt", timeout=PATIENCE, environ={})
