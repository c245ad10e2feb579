"""The credentials of a client. A session is valid at every member, so all connections share it."""

from __future__ import annotations

import contextlib
import threading
import time

from quorate._connection import Connection, Metadata, Method
from quorate._errors import InvalidArgument
from quorate._io import ASYNC
from quorate._settings import Settings
from quorate._wire import auth_pb2

_LOGIN = Method("Auth/Login", auth_pb2.LoginResponse)
# Checking a password is slow on purpose, so a login may take longer than a call.
_LOGIN_WITHIN_S = 10.0
# A token file is read at most this often, unless a member refuses the token.
_READ_EVERY_S = 1.0
# A secret is often changed in the cluster before its file is. Streams and calls wait this long for the file.
_FILE_LAG_MAX_S = 60.0


class Login:
    def __init__(self, settings: Settings) -> None:
        self._user, self._source = settings.user, settings.secret
        self._has_file = bool(self._source and self._source.file)
        self._secret = self._source.read() if self._source else ""
        self._read_at = time.monotonic()
        self._lock = threading.Lock()
        # None while a login is needed.
        self._metadata: Metadata | None = None if self._user else _bearer(self._secret)
        self._accepted = False
        self._refused_since: float | None = None

    def metadata(self) -> Metadata | None:
        if self._has_file and not self._user and time.monotonic() - self._read_at > _READ_EVERY_S:
            self._read_again()
        return self._metadata

    def _read_again(self) -> None:
        self._read_at = time.monotonic()
        # A file that is missing or empty is probably being replaced.
        with contextlib.suppress(InvalidArgument):
            self._secret = self._source.read() if self._source else ""
        if not self._user:
            self._metadata = _bearer(self._secret)

    async def log_in(self, connection: Connection) -> None:
        if self._metadata is None:
            self._read_again()
            request = auth_pb2.LoginRequest(name=self._user, password=self._secret)
            response = await connection.send(ASYNC, _LOGIN, request, (), _LOGIN_WITHIN_S)
            # With an early token, open streams go on when access control is enabled.
            self._metadata = _bearer(response.token or response.early_token)
            self.accepted()

    def accepted(self) -> None:
        self._accepted, self._refused_since = True, None

    def refused_for(self) -> float:
        """The seconds for which the secret has been refused."""
        since = self._refused_since
        return time.monotonic() - since if since else 0

    def refused(self, sent: Metadata | None) -> float | None:
        """Handles UNAUTHENTICATED. `sent` is None if the login itself was refused.

        Returns the pause after which newer credentials can be tried, or None if there will be none.
        """
        with self._lock:
            if self._user and sent is not None:
                if self._metadata == sent:
                    self._metadata = None
                return 0.0
            secret = self._secret
            self._read_again()
            if self._secret != secret or (not self._user and self._metadata != sent):
                return 0.0
            since = self._refused_since = self._refused_since or time.monotonic()
            if self._has_file and self._accepted and time.monotonic() - since < _FILE_LAG_MAX_S:
                return _READ_EVERY_S
            return None


def _bearer(token: str) -> Metadata:
    return (("authorization", f"Bearer {token}"),) if token else ()
