"""The last state of caches and services on disk.

A file has a line with the format, the SHA-256 of the rest, and a snapshot as a member sends it, with the cluster's id.
Processes may share the folder, because a file is replaced by a rename. A damaged file counts as none.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import tempfile
from pathlib import Path

from quorate._io import log
from quorate._settings import Settings

_FORMAT = b"quorate copy 1\n"
_HEAD_BYTES = len(_FORMAT) + hashlib.sha256().digest_size


class Copies:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._warned = False

    def file(self, *subject: str) -> Path | None:
        settings = self._settings
        name = json.dumps([sorted(settings.endpoints), settings.user, *subject])
        return settings.cache_dir and settings.cache_dir / f"{hashlib.sha256(name.encode()).hexdigest()[:32]}.python"

    def read(self, file: Path) -> bytes | None:
        try:
            content = file.read_bytes()
        except OSError:
            return None
        state = content[_HEAD_BYTES:]
        return state if content.startswith(_head(state)) else None

    def write(self, file: Path, state: bytes) -> None:
        temporary = None
        try:
            file.parent.mkdir(0o700, parents=True, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(".tmp", file.name, file.parent)
            with open(descriptor, "wb") as output:
                output.writelines([_head(state), state])
                output.flush()
                os.fsync(descriptor)
            os.replace(temporary, file)
        except OSError as error:
            if temporary:
                with contextlib.suppress(OSError):
                    os.unlink(temporary)
            if not self._warned:
                self._warned = True
                log.warning("cannot store copies in %s, so a start needs the cluster: %s", file.parent, error)


def _head(state: bytes) -> bytes:
    return _FORMAT + hashlib.sha256(state).digest()
