"""The errors that callers see, and the failure of a single attempt from which they are made."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from types import TracebackType

# The reasons of temporary errors that show a member or the cluster to be unavailable.
_OUTAGES = (None, "NO_QUORUM", "DEADLINE", "SHUTTING_DOWN", "MEMBER_FAILED")


class Kind(str, enum.Enum):
    """What the caller should do about an error."""

    RETRY = "retry"
    """Nothing was written, and the cause is temporary. Repeat the call later."""
    RETRY_SAME_ID = "retry_same_id"
    """The write may have been applied. Repeat it with the `write_id` of the error. Without an id, read first."""
    FIX_REQUEST = "fix_request"
    """Change the request, or read again the data that it was based on."""
    REACQUIRE = "reacquire"
    """The lease, lock or leadership is lost. Stop the work that it protects, and get a new one."""
    GIVE_UP = "give_up"
    """Neither waiting nor another request helps."""


class Happened(str, enum.Enum):
    """Whether a failed write was applied. For a read it is always `NO`."""

    NO = "no"
    YES = "yes"
    UNKNOWN = "unknown"


@dataclass(frozen=True)
class WriteId:
    """The id of a write whose outcome is unknown.

    Pass it as `write_id` to the same call of the same client, with the same arguments. The cluster then applies the
    write at most once. It remembers the outcome while this object exists, but only for a part of its log.
    """

    client_id: int
    sequence: int
    seen_log_index: int


class QuorateError(Exception):
    """The base of all errors of this library."""

    kind: Kind = Kind.GIVE_UP
    """What to do about the error."""
    reason: str | None = None
    """Why the cluster refused, such as "NO_QUORUM". None if no member gave a reason."""
    happened: Happened = Happened.NO
    """Whether the write was applied."""
    write_id: WriteId | None = None
    """The id with which the write can be repeated, if its outcome is unknown."""
    retry_after: float | None = None
    """The seconds to wait before the next attempt, if a member named them."""

    @property
    def _is_outage(self) -> bool:
        return self.kind in (Kind.RETRY, Kind.RETRY_SAME_ID) and self.reason in _OUTAGES


class InvalidArgument(QuorateError, ValueError):
    """The library or the cluster refused an argument or a setting."""

    kind = Kind.FIX_REQUEST
    reason = "INVALID_ARGUMENT"


class InvalidConfig(InvalidArgument):
    """The keys of a configuration do not fit its type. The message has no values, but its `__cause__` may.

    No cause has the plain text of a sealed value.
    """

    keys: tuple[str, ...] = ()
    """The keys whose values differ from those of the last valid state."""


class Unavailable(QuorateError):
    """No member could serve the call in time. Nothing was written, so the call can be repeated."""

    kind = Kind.RETRY


class OutcomeUnknown(QuorateError):
    """The write may have been applied, or may still be. Repeat it only with `write_id`, or read first."""

    kind = Kind.RETRY_SAME_ID
    happened = Happened.UNKNOWN


class PreconditionFailed(QuorateError):
    """The key is not as `expect` says. Nothing was written."""

    kind = Kind.FIX_REQUEST
    reason = "PRECONDITION"
    current_mod_revision: int = 0
    """The `mod_revision` of the key now, or 0 if it does not exist."""


class Compacted(QuorateError):
    """The cluster no longer has the requested history. Read the current state."""

    kind = Kind.FIX_REQUEST
    reason = "COMPACTED"
    compact_revision: int = 0
    """The oldest revision that can be read. 0 if the cluster was replaced."""


class LockBusy(QuorateError):
    """Others held the lock, or led the election, until `wait` was over."""

    kind = Kind.RETRY
    reason = "LOCK_BUSY"


class LockLost(QuorateError):
    """The lock or the leadership is lost. Another client may hold it now."""

    kind = Kind.REACQUIRE
    reason = "LOCK_LOST"


class LeaseLost(QuorateError):
    """The lease has ended or may have ended, and its keys with it."""

    kind = Kind.REACQUIRE
    reason = "LEASE_NOT_FOUND"


class AccessDenied(QuorateError):
    """The credentials are missing or wrong ("UNAUTHENTICATED"), or they lack a right ("PERMISSION_DENIED")."""

    kind = Kind.FIX_REQUEST


class EndpointUnusable(QuorateError):
    """No endpoint can be used: the TLS settings do not fit, or the members are too old."""


class NoInstances(QuorateError):
    """The service has no healthy instance to pick."""

    kind = Kind.RETRY


class Closed(QuorateError):
    """The client or the handle is closed, or the handle belongs to the process before a `fork`."""


_BY_REASON: dict[str | None, type[QuorateError]] = {
    "UNAUTHENTICATED": AccessDenied,
    "PERMISSION_DENIED": AccessDenied,
    **{each.reason: each for each in (InvalidArgument, PreconditionFailed, Compacted, LockBusy, LockLost, LeaseLost)},
}


@dataclass(eq=False)
class Failure(Exception):
    """Why one attempt or one stream failed. The defaults describe a member that could not be reached."""

    message: str
    kind: Kind = Kind.RETRY
    reason: str | None = None
    happened: Happened = Happened.NO
    # A later attempt may succeed, at this or another member.
    temporary: bool = True
    retry_after: float | None = None
    # The compact revision, or the revision of the key whose precondition failed.
    revision: int = 0
    # The class of the error, if the reason does not tell it.
    raises: type[QuorateError] | None = None
    # A fork of this process has closed the connection.
    forked: bool = False

    @property
    def is_outage(self) -> bool:
        return self.temporary and self.reason in _OUTAGES and not self.raises and not self.forked

    @property
    def is_refusal(self) -> bool:
        """An operator must act, if only by replacing the file of a secret."""
        return not self.temporary or (self.reason == "UNAUTHENTICATED" and bool(self.retry_after))

    def error(self, write_id: WriteId | None = None) -> QuorateError:
        """Makes the error for the caller. An unknown outcome never gets a class that invites a blind retry."""
        kind, message = self.kind, self.message
        raises = self.raises or _BY_REASON.get(self.reason)
        if self.happened is Happened.UNKNOWN:
            raises, message = OutcomeUnknown, f"{message}; the write may have been applied"
            if self.temporary or kind is Kind.RETRY or self.reason == "UNAUTHENTICATED":
                kind = Kind.RETRY_SAME_ID
        elif kind in (Kind.RETRY, Kind.RETRY_SAME_ID):
            kind = Kind.RETRY if self.happened is Happened.NO else Kind.RETRY_SAME_ID
        error = (raises or (Unavailable if kind is Kind.RETRY else QuorateError))(message)
        error.kind, error.reason, error.happened, error.retry_after = kind, self.reason, self.happened, self.retry_after
        if kind is Kind.RETRY_SAME_ID or self.happened is Happened.UNKNOWN:
            error.write_id = write_id
        if isinstance(error, Compacted):
            error.compact_revision = self.revision
        elif isinstance(error, PreconditionFailed):
            error.current_mod_revision = self.revision
        return error


class _Arguments:
    """Turns protobuf's complaints about the fields of a request into `InvalidArgument`."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: TracebackType | None) -> None:
        if isinstance(error, TypeError | ValueError | OverflowError) and not isinstance(error, QuorateError):
            raise InvalidArgument(f"an argument has the wrong type or range: {error}") from error


checked_arguments = _Arguments()
