"""Typed configurations with sealed values. The conformance suite covers candidates and copies."""

import base64
import json
import os
import subprocess
import sys
import traceback
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal
from unittest import mock

import pyrage
import pytest
from pydantic import BaseModel, Field, SecretStr, ValidationError, model_validator
from pydantic_settings import BaseSettings, SettingsConfigDict

import quorate
from quorate import SealedText
from quorate._decode import Mismatch, Parser
from quorate._sealed import FailedOpening, Unopened
from quorate.pydantic_settings import QuorateSettings, QuorateSettingsSource
from quorate.testing import Member
from support import PATIENCE, eventually, run_new_example, tree_of

OWN, OTHER = pyrage.x25519.Identity.generate(), pyrage.x25519.Identity.generate()
PLAIN = "hunter2"


def armor(message: bytes) -> str:
    return f"sealed:{base64.b64encode(message).decode()}"


def seal(text: str, identity: Any = OWN) -> str:
    return armor(pyrage.encrypt(text.encode(), [identity.to_public()]))


def run_quorate(*arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    program = os.environ.get("QUORATE_BIN") or "quorate"
    return subprocess.run([program, *arguments], input=stdin, capture_output=True, text=True, check=True)


@pytest.fixture
def identity(tmp_path: Path) -> Path:
    file = tmp_path / "identity"
    file.write_bytes(f"# two keys\r\n{pyrage.x25519.Identity.generate()}\r\n\r\n{OWN}\r\n".encode())
    return file


def decode(target: Any, identity: Path | None, **keys: str) -> Any:
    return Parser("/c", target, identity)(tree_of({f"/c/{key}": text for key, text in keys.items()}))


def told_by(error: BaseException) -> str:
    assert error.__context__ is None or error.__suppress_context__
    return "".join(traceback.format_exception(error))


@dataclass
class Login:
    password: str
    port: int = 0


@dataclass
class Record:
    db: Login
    debug: bool = False
    hosts: list[str] = field(default_factory=list)
    rest: dict[str, Any] = field(default_factory=dict)
    passed_on: SealedText | None = None


class Model(BaseModel):
    db: Login
    debug: bool = False
    hosts: list[str] = []
    rest: dict[str, Any] = {}
    passed_on: SealedText | None = None


@pytest.mark.parametrize("kind", [Record, Model])
def test_only_bound_values_are_opened(kind: Any, identity: Path) -> None:
    foreign = seal("x", OTHER)
    keys = {
        "db": json.dumps({"password": seal(PLAIN), "port": foreign, "unused": foreign}),
        "db/port": seal("5432"),
        "debug": f"\ufeff{seal('yes')}\r\n",
        "hosts": seal(json.dumps(["a", seal("b")])),
        "rest/deep/token": seal("t"),
        "passed-on": foreign,
        "unused": foreign,
        "unused/url": f"postgres://{foreign}@db",
    }
    values = {"debug": True, "hosts": ["a", "b"], "rest": {"deep": {"token": "t"}}, "passed_on": foreign}
    assert decode(kind, identity, **keys) == kind(db=Login(PLAIN, 5432), **values)
    assert decode(kind, None, db='{"password": "p"}', passed_on="null", unused=foreign).passed_on == "null"


def test_a_model_that_allows_extras_binds_them(identity: Path) -> None:
    class Open(BaseModel, extra="allow"):
        pass

    assert decode(Open, identity, more=seal(PLAIN)).model_extra == {"more": PLAIN}


def test_a_function_binds_the_keys_that_it_looks_up(identity: Path) -> None:
    def parse(tree: quorate.Tree) -> object:
        return tree["/c/a"].text, json.loads(tree["/c/b"].value), "/c/unused" in tree, PLAIN in repr(tree["/c/a"])

    keys = {"a": seal(PLAIN), "b": json.dumps({"x": seal('"')}), "unused": seal("x", OTHER)}
    assert decode(parse, identity, **keys) == (PLAIN, {"x": '"'}, True, False)


HEADER = b"age-encryption.org/v1\n"
FAULTS = {
    "other recipients": seal(PLAIN, OTHER),
    "damaged or incomplete": seal(PLAIN)[:-8],
    "seal the whole value": f"postgres://app:{seal(PLAIN)}@db",
    "passphrase": armor(HEADER + b"-> scrypt c2FsdA 30\nAA\n--- AA\n"),
    "too many recipients": armor(HEADER + b"-> X25519 AA\nAA\n" * 64 + b"--- AA\n"),
    "damaged, or": armor(HEADER + b"-> X25519 " + b"A" * 65536 + b"\n--- AA\n"),
}


@pytest.mark.parametrize("kind", [Record, Model])
@pytest.mark.parametrize("cause", FAULTS)
def test_a_value_that_does_not_open_names_its_key(kind: Any, cause: str, identity: Path) -> None:
    for keys in ({"db/password": FAULTS[cause]}, {"db": json.dumps({"password": FAULTS[cause]})}):
        with pytest.raises(Unopened, match=f"^/c/db/password .*{cause}"):
            decode(kind, identity, **keys)


def test_a_fault_of_the_identity_is_named(identity: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fault(file: Path | None, text: str = seal(PLAIN)) -> str:
        with pytest.raises(Unopened) as raised:
            decode(Login, file, password=text)
        assert str(OWN)[:-1] not in told_by(raised.value)
        return str(raised.value)

    assert "set QUORATE_IDENTITY_FILE, or make the field a SealedText" in fault(None)
    assert "cannot be read" in fault(identity.with_name("missing"))
    assert "holds a key" in fault(Path(str(OWN)).absolute())
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "pyrage", None)
        assert "install quorate[sealed]" in fault(identity)
    identity.write_text(str(OWN)[:-1])
    assert "not a list of secret keys" in fault(identity)
    pair = run_quorate("seal", "keygen", "--post-quantum")
    identity.write_text(pair.stdout)
    assert "post-quantum" in fault(identity, run_quorate("seal", pair.stderr.split()[-1], stdin=PLAIN).stdout)


@pytest.mark.parametrize("kind", [Record, Model, dict[str, dict[str, int]]])
def test_no_error_has_the_plain_text(kind: Any, identity: Path) -> None:
    for keys in ({"db/port": seal(PLAIN)}, {"db": seal(json.dumps({PLAIN: PLAIN}))}):
        with pytest.raises(Mismatch, match="/c/db") as raised:
            decode(kind, identity, **keys)
        assert PLAIN not in told_by(raised.value)


class Quota(BaseModel):
    limits: dict[str, int]


class Nested(BaseModel):
    either: Quota | Login | None = None
    many: list[Quota] = []
    port: int = 0


@pytest.mark.parametrize(
    ("key", "told"),
    [("either/limits", r"/c/either/Quota/limits/\* "), ("many/7/limits", r"/c/many/0/limits/\* ")],
)
def test_no_path_of_pydantic_has_a_name_from_a_sealed_document(key: str, told: str, identity: Path) -> None:
    with pytest.raises(Mismatch, match=f"{told}.*/c/port ") as raised:
        decode(Nested, identity, **{key: seal(json.dumps({PLAIN: "x", "port": 1})), "port": "x"})
    assert PLAIN not in told_by(raised.value)


def test_the_exit_of_a_parser_has_no_plain_text(identity: Path) -> None:
    with pytest.raises(Mismatch, match="has raised SystemExit") as raised:
        decode(lambda tree: sys.exit(tree["/c/a"].text), identity, a=seal(PLAIN))
    assert PLAIN not in told_by(raised.value)


def test_only_the_values_of_the_last_tree_are_remembered(identity: Path) -> None:
    parse, (first, second) = Parser("/c", str, identity), (tree_of({"/c": seal(text)}) for text in "12")
    with mock.patch("pyrage.decrypt", wraps=pyrage.decrypt) as decrypt:
        assert [parse(first), parse(second, is_candidate=True), parse(first), decrypt.call_count] == ["1", "2", "1", 2]
        assert [parse(second), parse(first), decrypt.call_count] == ["2", "1", 4]


def test_the_example_of_the_readme_follows_a_new_identity(
    member: Member, q: quorate.Client, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    pair, file = run_quorate("seal", "keygen"), tmp_path / "identity"
    sealed = run_quorate("seal", pair.stderr.split()[-1], stdin=PLAIN).stdout
    q.txn(then=[quorate.Put(f"/t/config/db/{name}", sealed) for name in ("password", "partner-key")])
    with quorate.connect(member.endpoint, timeout=PATIENCE, environ={"QUORATE_IDENTITY_FILE": str(file)}) as client:
        file.write_text(pair.stdout)
        names = {"q": client, "quorate": quorate, "dataclass": dataclass, "field": field}
        config = run_new_example("class Secrets", **names)["secrets"]
        q.put("/t/config/db/password", seal("new"))
        eventually(lambda: config.invalid)
        assert (config.value.password, config.value.partner_key) == (PLAIN, sealed)
        file.write_text(str(OWN))
        q.put("/t/config/db/password", seal("new"))
        eventually(lambda: config.value.password == "new")
    assert "/t/config/db/password is sealed for other recipients" in caplog.text
    assert PLAIN not in caplog.text + repr(quorate.ConfigChange(PLAIN, 1, ()))


def settings_of(client: quorate.Client, base: Any = QuorateSettings, cache: quorate.Cache | None = None) -> Any:
    source = cache or client.cache("/t", configuration_only=True)

    class Settings(base):  # type: ignore[misc]
        model_config = SettingsConfigDict(env_prefix="TEST_", env_nested_delimiter="__", extra="ignore")

        token: SecretStr
        db: Login
        mode: Literal["a", "b"] = "a"
        limits: dict[str, int] = Field(default_factory=dict)
        raises: str = ""

        @model_validator(mode="after")
        def quote_the_password(self) -> Any:
            if self.raises:
                raise {"value": ValueError, "key": KeyError}[self.raises](self.db.password)
            return self

        @classmethod
        def settings_customise_sources(cls, *_: Any, **sources: Any) -> Any:
            return sources["env_settings"], QuorateSettingsSource(cls, source), sources["init_settings"]

    return Settings


def quote(password: str) -> None:
    try:
        int(password)
    except ValueError as error:
        raise KeyError(password) from error


def test_the_log_has_no_message_of_a_listener_after_an_opening(
    member: Member, q: quorate.Client, identity: Path, caplog: pytest.LogCaptureFixture
) -> None:
    q.txn(then=[quorate.Put("/t/token", "t"), quorate.Put("/t/db/password", "unsealed")])
    with quorate.connect(member.endpoint, timeout=PATIENCE, identity_file=identity, environ={}) as client:
        config, cache = client.config("/t/db", Login), client.cache("/t")
        settings = settings_of(client, cache=cache)
        config.on_change(lambda change: quote(change.value.password))
        config.on_invalid(lambda _: quote(config.value.password))
        cache.on_change(lambda _: quote(settings().db.password))
        eventually(lambda: caplog.text.count("KeyError: 'unsealed'") == 2)
        q.put("/t/db/password", seal(PLAIN))
        eventually(lambda: caplog.text.count("caused by ValueError") == 2)
        cache.close()
        q.put("/t/db/port", "x")
        eventually(lambda: caplog.text.count("caused by ValueError") == 3)
    assert PLAIN not in caplog.text
    hidden = [each for each in caplog.records if "caused by ValueError" in each.getMessage()]
    assert all("int(password)" in each.getMessage() and not each.exc_info for each in hidden)


@pytest.fixture
def attempts(monkeypatch: pytest.MonkeyPatch) -> mock.Mock:
    """Counts the further attempts to open a value, and makes them frequent."""
    counted = mock.Mock(wraps=FailedOpening.has_new_outcome)
    monkeypatch.setattr(FailedOpening, "has_new_outcome", lambda failure: counted(failure))
    monkeypatch.setattr("quorate._key_wait._RETRY_EVERY_S", 0.01)
    return counted


def replace_key(identity: Path) -> None:
    """Is atomic, so that no attempt meets an empty file."""
    identity.with_name("new").write_text(f"{OWN}\n{OTHER}")
    identity.with_name("new").replace(identity)


def waits_for_a_key(client: quorate.Client) -> bool:
    return any("KeyWait" in repr(task) for task in client._core().runtime._background.copy())


def test_a_value_opens_when_its_key_arrives(
    member: Member, q: quorate.Client, identity: Path, attempts: mock.Mock, caplog: pytest.LogCaptureFixture
) -> None:
    q.put("/t/password", seal("old"))
    with quorate.connect(member.endpoint, timeout=PATIENCE, identity_file=identity, environ={}) as client:
        config, changed, invalid = client.config("/t", Login), mock.Mock(), mock.Mock()
        config.on_change(changed)
        config.on_invalid(invalid)
        q.put("/t/password", "{}" + seal(PLAIN))
        eventually(lambda: invalid.call_count == 1)
        assert not waits_for_a_key(client)
        revision = q.put("/t/password", seal(PLAIN, OTHER)).revision
        eventually(lambda: attempts.call_count > 3 and invalid.call_count == 2)
        replace_key(identity)
        eventually(lambda: changed.call_count == 2)
        [change] = changed.call_args.args
        assert (change.value, change.keys, config.invalid) == (Login(PLAIN), ("/t/password",), None)
        assert (invalid.call_count, caplog.text.count("other recipients")) == (2, 1)
        state = config._resource._reader._state
        eventually(lambda: state.revision >= revision and not state.refused_revision and not waits_for_a_key(client))

        q.put("/t/password", seal(PLAIN, pyrage.x25519.Identity.generate()))
        eventually(lambda: waits_for_a_key(client))
        config.close()
        eventually(lambda: not waits_for_a_key(client))


def test_a_cache_calls_its_listeners_when_the_key_of_a_setting_arrives(
    member: Member, q: quorate.Client, identity: Path, attempts: mock.Mock, caplog: pytest.LogCaptureFixture
) -> None:
    q.txn(then=[quorate.Put("/t/token", "t"), quorate.Put("/t/db/password", seal(PLAIN, OTHER))])
    with quorate.connect(member.endpoint, timeout=PATIENCE, identity_file=identity, environ={}) as client:
        cache, passwords = client.cache("/t"), list[str]()
        settings = settings_of(client, cache=cache)
        cache.on_change(lambda _: passwords.append(settings().db.password))
        eventually(lambda: attempts.call_count > 3)
        replace_key(identity)
        eventually(lambda: passwords == [PLAIN] and not waits_for_a_key(client))
    assert caplog.text.count("a callback has raised") == 1


def test_the_source_for_pydantic_settings(member: Member, q: quorate.Client, identity: Path) -> None:
    keys = {"token": seal(PLAIN), "mode": seal("b"), "db/password": seal(PLAIN), "unused": seal("x", OTHER)}
    q.txn(then=[quorate.Put(f"/t/{key}", text) for key, text in keys.items()])
    with quorate.connect(member.endpoint, timeout=PATIENCE, identity_file=identity, environ={}) as client:
        settings = settings_of(client)()
        assert (settings.token.get_secret_value(), repr(settings.db), settings.mode) == (PLAIN, repr(Login(PLAIN)), "b")
        with pytest.raises(quorate.InvalidConfig, match=r"is sealed, .* derive the class from .*QuorateSettings$"):
            settings_of(client, BaseSettings)()
        # A source after ours may have a required field.
        q.delete("/t/token")
        assert settings_of(client)(token="later").token.get_secret_value() == "later"
        # Without an opened value, pydantic's own error stays.
        q.delete("/t", subtree=True)
        with pytest.raises(ValidationError):
            settings_of(client)()


@pytest.mark.parametrize(
    ("key", "text", "told"),
    [
        ("token", None, r"/t/token \(missing\)"),
        ("db/port", seal(PLAIN), r"/t/db/port \(int_parsing\)"),
        ("limits", seal(json.dumps({PLAIN: PLAIN})), r"/t/limits/\* does not fit"),
        ("limits", seal(json.dumps({PLAIN: seal("1", OTHER)})), r"/t/limits/\* does not open"),
        ("raises", "value", r"/t \(value_error\)"),
        ("raises", "key", "has raised KeyError"),
    ],
    ids=["missing", "wrong", "name", "unopened", "validator", "exception"],
)
def test_no_error_of_settings_has_the_plain_text(
    member: Member, q: quorate.Client, identity: Path, key: str, text: str | None, told: str
) -> None:
    keys = {"token": "t", "db/password": seal(PLAIN), key: text}
    q.txn(then=[quorate.Put(f"/t/{name}", each) for name, each in keys.items() if each])
    with quorate.connect(member.endpoint, timeout=PATIENCE, identity_file=identity, environ={}) as client:
        with pytest.raises(quorate.InvalidConfig, match=told) as raised:
            settings_of(client)()
        assert not isinstance(raised.value.__context__, ValidationError)
        assert PLAIN not in told_by(raised.value) + repr(raised.value) + repr(vars(raised.value))
        with pytest.raises(ValidationError, match=told) as wrapped:
            settings_of(client).model_validate({})
        assert PLAIN not in wrapped.value.json() + repr(wrapped.value.errors()) + repr(wrapped.value)


@pytest.mark.parametrize("base", [QuorateSettings, BaseSettings])
def test_an_overridden_value_needs_no_identity(q: quorate.Client, monkeypatch: pytest.MonkeyPatch, base: Any) -> None:
    q.txn(then=[quorate.Put("/t/token", seal("1")), quorate.Put("/t/db/password", seal("2"))])
    monkeypatch.setenv("TEST_TOKEN", "1")
    monkeypatch.setenv("TEST_DB__PORT", "7")
    with pytest.raises(quorate.InvalidConfig, match="/t/db/password is sealed"):
        settings_of(q, base)()
    monkeypatch.setenv("TEST_DB__PASSWORD", "2")
    assert settings_of(q, base)().db == Login("2", 7)
    q.put("/t/db", seal("{}"))
    assert settings_of(q, base)().db == Login("2", 7)
