"""Opens sealed values with pyrage. server/base/src/sealed.rs defines their format.

No error has a value or a secret key. The header of a message is bounded before age reads it.
"""

from __future__ import annotations

import base64
import codecs
import contextlib
import importlib
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Any, NewType

from quorate._secrecy import Secrecy
from quorate._types import KeyValue, Tree

SealedText = NewType("SealedText", str)
"""The type of a field that gets its stored text, also a sealed one. At run time, the value is a `str`."""

_MARK = "sealed:YWdlLWVuY3J5cHRpb24ub3JnL3Yx"
_MARK_BYTES = _MARK.encode()
_ALONE = re.compile(rf"\ufeff?({_MARK}[A-Za-z0-9+/]*={{0,2}})\s*")
_JSON_STRING = re.compile(rb'"(?:[^"\\]|\\.)*"')
_HEADER_LINES_MAX, _HEADER_BYTES_MAX = 128, 64 << 10
_DAMAGED = "has a sealed text that is damaged or incomplete; seal the value again"


class Unopened(Exception):
    """A bound value does not open. This is no `ValueError`, so that the decoder tries no other reading of it."""

    def __init__(self, fault: str, failure: FailedOpening | None = None) -> None:
        super().__init__(fault)
        self.failure = failure


def _has_mark(source: object) -> bool:
    return _MARK in source if isinstance(source, str) else isinstance(source, bytes) and _MARK_BYTES in source


def _alone(source: Any) -> str | None:
    if not _has_mark(source):
        return None
    match = _ALONE.fullmatch(source if isinstance(source, str) else source.decode(errors="replace"))
    return match[1] if match else None


def is_sealed(source: object) -> bool:
    return _alone(source) is not None


def _header_of(message: bytes) -> list[bytes]:
    lines = message[:_HEADER_BYTES_MAX].split(b"\n", _HEADER_LINES_MAX)[:-1]
    for count, line in enumerate(lines):
        if line.startswith(b"-> scrypt "):
            raise Unopened("is sealed with a passphrase; seal it again for a public key")
        if line.startswith(b"--- "):
            return lines[:count]
    raise Unopened("has a sealed text that is damaged, or has too many recipients; seal the value again")


def _secret_keys(file: Path | None) -> list[str]:
    if not file:
        raise Unopened("is sealed, and there is no identity; set QUORATE_IDENTITY_FILE, or make the field a SealedText")
    if "AGE-SECRET-KEY-" in str(file).upper():
        raise Unopened("is sealed, and QUORATE_IDENTITY_FILE or identity_file holds a key; pass the path of a file")
    try:
        content = file.read_bytes()
    except OSError as error:
        raise Unopened(f"is sealed, and the identity file {file} cannot be read: {error.strerror}") from None
    # PowerShell redirects into UTF-16.
    text = content.decode("utf-16" if content.startswith(codecs.BOM_UTF16_LE) else "utf-8-sig", "replace")
    return [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]


def _decrypt(text: str, file: Path | None) -> bytes:
    try:
        message = base64.b64decode(text.removeprefix("sealed:"), validate=True)
    except ValueError:
        raise Unopened(_DAMAGED) from None
    header, keys = _header_of(message), _secret_keys(file)
    try:
        age = importlib.import_module("pyrage")
    except ImportError:
        raise Unopened("is sealed, and pyrage is missing; install quorate[sealed]") from None
    usable = [key for key in keys if not key.startswith("AGE-SECRET-KEY-PQ-")]
    try:
        if not keys:
            raise age.IdentityError
        return bytes(age.decrypt(message, [age.x25519.Identity.from_str(key) for key in usable]))
    except age.IdentityError:
        fault = f"is sealed, and the identity file {file} is not a list of secret keys of age"
    except (age.DecryptError, OSError) as error:
        if "No matching keys" not in str(error):
            fault = _DAMAGED
        elif usable != keys or any(line.startswith(b"-> mlkem768x25519 ") for line in header):
            fault = "does not open: pyrage cannot use post-quantum keys; seal it for an ordinary key of this identity"
        else:
            fault = "is sealed for other recipients; name one of their identities, or seal it again for this one"
    raise Unopened(fault)


@dataclass(frozen=True, repr=False)
class FailedOpening:
    """A sealed text that a later content of the identity file may open."""

    text: str
    file: Path
    fault: str

    def has_new_outcome(self) -> bool:
        try:
            _decrypt(self.text, self.file)
        except Unopened as fault:
            return str(fault) != self.fault
        return True


def _names_in(value: object) -> Iterator[str]:
    """Yields the names in a JSON document, and in the documents that its strings hold."""
    if isinstance(value, str | bytes):
        with contextlib.suppress(ValueError, RecursionError):
            yield from _names_in(json.loads(value))
    elif isinstance(value, dict):
        yield from value
        yield from _names_in(list(value.values()))
    elif isinstance(value, list):
        for each in value:
            yield from _names_in(each)


class Opener:
    """Opens the values of one reading of a tree."""

    def __init__(self, identity_file: Path | None, known: Mapping[str, bytes], secrecy: Secrecy) -> None:
        self._file, self._known, self._secrecy = identity_file, known, secrecy
        self.has_identity = identity_file is not None
        # The plain values by their sealed texts, and the keys that had them.
        self.opened: dict[str, bytes] = {}
        self.keys: set[str] = set()
        self.failure: FailedOpening | None = None

    def opened_names(self) -> set[str]:
        return set(_names_in(list(self.opened.values())))

    def open(self, key: str, source: Any) -> Any:
        """Returns the plain bytes of a sealed text, and any other source as it is."""
        if not (text := _alone(source)):
            return source
        if text not in self.opened:
            try:
                self.opened[text] = self._known[text] if text in self._known else _decrypt(text, self._file)
            except Unopened as fault:
                self.failure = FailedOpening(text, self._file, str(fault)) if self._file else None
                raise Unopened(f"{key} {fault}") from None
        self._secrecy.has_opened = True
        self.keys.add(key)
        return self.opened[text]

    def refuse_mark(self, key: str, value: object) -> None:
        if _has_mark(value):
            raise Unopened(f"{key} has a sealed text that is damaged, or inside other text; seal the whole value")


class _OpenedKeyValue(KeyValue):
    def __repr__(self) -> str:
        return f"<KeyValue {self.key!r} (sealed)>"


class OpenedTree(Tree):
    """The tree for a function that parses a configuration. Such a function binds each key that it looks up."""

    def __init__(self, tree: Tree, opener: Opener) -> None:
        super().__init__(tree._keys, tree.revision, tree.resets)
        self._opener = opener

    def __contains__(self, key: object) -> bool:
        return key in self._keys

    def __getitem__(self, key: str) -> KeyValue:
        if not _has_mark((stored := self._keys[key]).value):
            return stored

        def open_string(match: re.Match[bytes]) -> bytes:
            if not _has_mark(match[0]) or not is_sealed(text := json.loads(match[0])):
                return match[0]
            return json.dumps(self._opener.open(key, text).decode()).encode()

        value = self._opener.open(key, stored.value)
        if value.removeprefix(codecs.BOM_UTF8).lstrip().startswith((b"{", b"[")):
            value = _JSON_STRING.sub(open_string, value)
        self._opener.refuse_mark(key, value)
        return _OpenedKeyValue(key, value, *astuple(stored)[2:])
