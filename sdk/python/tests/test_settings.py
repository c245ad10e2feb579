from pathlib import Path

import pytest

import quorate
from quorate._settings import Settings, resolve


def settings(arguments: dict[str, str] | None = None, **variables: str) -> Settings:
    return resolve(None, None, arguments or {}, {f"QUORATE_{name}": value for name, value in variables.items()})


def login(found: Settings) -> tuple[str | None, str | None]:
    return found.user, found.secret.read() if found.secret else None


def test_endpoints_and_timeout() -> None:
    assert settings(ENDPOINTS="", USER="") == Settings(("127.0.0.1:2379",), 5, None, None, None)
    found = settings(ENDPOINTS="a, https://b:1/,::1 [::2]:3", TIMEOUT="1m30s")
    assert (found.endpoints, found.timeout) == (("a:2379", "b:1", "[::1]:2379", "[::2]:3"), 90)
    assert found.tls


def test_credentials_are_read_as_by_the_command_line(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_bytes("\ufefffrom file \r\nrest".encode())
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
        ({"TIMEOUT": "5"}, "QUORATE_TIMEOUT"),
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
