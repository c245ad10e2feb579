from dataclasses import dataclass, field
from datetime import timedelta
from typing import Annotated, Any, Literal
from unittest import mock

import pytest
from pydantic import BaseModel, BeforeValidator, Field, Json, RootModel, SecretStr, field_validator
from pydantic_settings import BaseSettings, PydanticBaseSettingsSource

import quorate
from quorate._decode import Parser
from quorate.pydantic_settings import QuorateSettingsSource
from support import eventually, tree_of


@dataclass
class Pool:
    size: int
    hosts: list[str] = field(default_factory=list)


@dataclass
class Plain:
    password: str
    debug: bool
    pool: Pool | None
    mode: Literal["a", "b"] = "a"


class Model(BaseModel):
    password: str
    debug: bool
    pool: Pool | None


def store(q: quorate.Client) -> None:
    values = {"password": "012345", "debug": "\ufefftrue\r\n", "pool": "", "pool/size": " 7\n", "pool/hosts": '["a"]'}
    q.txn(then=[quorate.Put(f"/t/{key}", value) for key, value in values.items()])


@pytest.mark.parametrize("kind", [Plain, Model])
def test_the_type_decides_how_text_is_read(q: quorate.Client, kind: Any, caplog: pytest.LogCaptureFixture) -> None:
    store(q)
    config = q.config("/t", kind)
    q.put("/t/pool/size", "hunter2")
    eventually(lambda: config.invalid)
    assert config.value == kind(password="012345", debug=True, pool=Pool(7, ["a"]))
    assert "invalid configuration at /t: /t/pool/size" in caplog.text
    assert "hunter2" not in caplog.text
    q.put("/t/pool/size", " 7\n")
    eventually(lambda: not config.invalid)


def decode(target: Any, **keys: str) -> Any:
    return Parser("/c", target)(tree_of({f"/c/{key}": text for key, text in keys.items()}))


def test_the_common_rules_leave_exact_matches_alone() -> None:
    @dataclass
    class Exact:
        max_size: int = 7
        maxsize: int = 7
        version: int | str = 0
        sink: Literal["file", "null"] = "file"
        limit: int | None = 7

    assert decode(Exact, maxsize="1", version="1.0", sink="null", limit="") == Exact(7, 1, "1.0", "null", None)
    assert decode(list[int] | dict[str, int], a="1") == {"a": 1}


def test_a_model_keeps_its_aliases_parsers_and_spellings() -> None:
    class Own(BaseModel):
        size: int = Field(alias="poolSize")
        password: SecretStr
        age: timedelta
        length: Annotated[int, BeforeValidator(len)]
        months: timedelta
        ports: Json[list[int]]

        @field_validator("months", mode="before")
        @classmethod
        def parse(cls, text: str) -> timedelta:
            return timedelta(days=30 * int(text.removesuffix("m")))

    own = decode(Own, pool_size="1e3", password="", age="P2D", length="", months="2m", ports="[1]")
    assert list(own.model_dump().values()) == [1000, SecretStr(""), timedelta(2), 0, timedelta(60), [1]]
    assert decode(RootModel[list[int]], **{"0": "1e3"}).root == [1000]
    # A later pydantic may describe its validators in another way.
    with mock.patch.object(Own, "__pydantic_decorators__", None):
        other = decode(Own, pool_size="1000", password="", age="P2D", length="", months="2m", ports="[1]")
    assert other == own


def test_a_single_key_is_json_or_a_scalar(q: quorate.Client) -> None:
    def read(text: str, target: Any) -> Any:
        q.put("/t/a", text)
        with q.config("/t/a", target) as config:
            return config.value

    assert read('\ufeff{"size": 1, "other": 2}', Pool) == Pool(1)
    assert read('{"a": [1, "b"]}', dict[str, tuple[float, str]]) == {"a": (1.0, "b")}
    assert read(" false ", bool) is False
    assert read("x", lambda tree: list(tree)) == ["/t/a"]
    for text in ('{"size": 1.5}', '{"size": true}', '{"size": null}', "{", "[]", ""):
        with pytest.raises(quorate.InvalidConfig, match="/t/a"):
            read(text, Pool)
    with pytest.raises(quorate.InvalidConfig, match=r"ValueError; changed keys: /t/a$"):
        read("hunter2", lambda tree: int(tree["/t/a"].text))


def test_the_source_for_pydantic_settings(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    store(q)
    cache = q.cache("/t", configuration_only=True)
    # pydantic-settings would refuse the keys of this job and this lock.
    q.once("/t/nightly", 1, lambda *_: None)
    guard = q.lock("/t/migrate", ttl=60)
    assert guard.key not in cache.wait_until(guard.token)

    class Settings(BaseSettings, env_prefix="TEST_"):
        password: str = ""
        debug: bool = True
        pool: Pool | None = None

        @classmethod
        def settings_customise_sources(cls, *_: Any, **sources: Any) -> tuple[PydanticBaseSettingsSource, ...]:
            return sources["env_settings"], QuorateSettingsSource(cls, cache)

    monkeypatch.setenv("TEST_DEBUG", "false")
    assert Settings().model_dump() == {"password": "012345", "debug": False, "pool": {"size": 7, "hosts": ["a"]}}
