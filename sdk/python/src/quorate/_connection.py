"""One gRPC channel to one endpoint, and the meaning of its errors."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from operator import methodcaller
from typing import Any, Generic, TypeAlias, TypeVar

import grpc
from google.protobuf.message import DecodeError, Message

from quorate._errors import EndpointUnusable, Failure, Happened, InvalidArgument, Kind
from quorate._fork import gate
from quorate._io import Io
from quorate._meter import Meter
from quorate._runtime import Job
from quorate._settings import Tls
from quorate._traces import uninstrumented
from quorate._wire import common_pb2, status_pb2

M = TypeVar("M", bound=Message)
Metadata: TypeAlias = tuple[tuple[str, str], ...]

_OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.max_receive_message_length", 64 << 20),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # A new channel gets a new connection, because an address may lead to several members.
    ("grpc.use_local_subchannel_pool", 1),
    # Only the library knows which requests may be repeated.
    ("grpc.enable_retries", 0),
    ("grpc.service_config_disable_resolution", 1),
    # The command line ignores `http_proxy` too.
    ("grpc.enable_http_proxy", 0),
    ("grpc.primary_user_agent", "quorate-python/0.7.0"),
]
# Where the socket cannot be seen, an unused connection counts as dropped after this time. A new member needs longer.
_TRUSTED_IDLE_S = 1.0
_SERIALIZE = methodcaller("SerializeToString")
_TEMPORARY = {"NO_QUORUM", "DEADLINE", "SHUTTING_DOWN", "MEMBER_FAILED", "OVERLOADED"}
# Refusals without details, which come from a proxy or from the member's gRPC layer.
_BY_CODE = {
    grpc.StatusCode.INVALID_ARGUMENT: (Kind.FIX_REQUEST, "INVALID_ARGUMENT"),
    grpc.StatusCode.OUT_OF_RANGE: (Kind.FIX_REQUEST, "INVALID_ARGUMENT"),
    grpc.StatusCode.UNAUTHENTICATED: (Kind.FIX_REQUEST, "UNAUTHENTICATED"),
    grpc.StatusCode.PERMISSION_DENIED: (Kind.FIX_REQUEST, "PERMISSION_DENIED"),
    grpc.StatusCode.UNIMPLEMENTED: (Kind.GIVE_UP, "UNIMPLEMENTED"),
}
# gRPC tells the cause of a failed handshake only as text.
_TLS_FAULTS = {
    r"WRONG_VERSION_NUMBER": "the member does not use TLS; remove the TLS settings, or check the port",
    r"Peer name|Hostname Verification": "the member's certificate is for another name; set server_name to that name",
    r"CERTIFICATE_VERIFY_FAILED": "the member's certificate has expired or is from another CA; check the CA file",
    r"ALERT_HANDSHAKE_FAILURE|NO_COMMON_SIGNATURE_ALGORITHMS": (
        "the two sides share no algorithm; Python's gRPC cannot use Ed25519 keys, so use ECDSA or RSA"
    ),
    # gRPC reports the member's alert after the handshake as corrupted data.
    r"ALERT_\w*(CERTIFICATE|UNKNOWN_CA|DECRYPT)|TSI_DATA_CORRUPTED": (
        "the member wants a client certificate from its CA; check cert, key"
    ),
}


@dataclass(frozen=True)
class Method(Generic[M]):
    """A method of the API, such as "Kv/Put". Calling by name needs no generated code that is tied to a gRPC version."""

    name: str
    response: type[M]


class Connection:
    def __init__(self, address: str, tls: Tls | None) -> None:
        self.address, self._tls = address, tls
        # For a name, `adopt` replaces this by one of its addresses.
        self.target = f"dns:///{address}"
        self._trials: list[Connection] = []
        # Known once the member has said that it is new enough.
        self.cluster_id: int | None = None
        # From the member's last status.
        self.member_id = self.leader_id = 0
        # The requests that concurrent callers share, by name.
        self.jobs: dict[str, Job[None]] = {}
        # The calls and streams that use the connection. A retired one is closed after the last of them.
        self.users = 0
        self.retired = self.closed = self.forked = False
        self.meter = Meter()
        # The member has answered here, so a later fault of TLS may come from files that have changed since.
        self._answered = False
        self.used_at = time.monotonic()
        self._lock = threading.Lock()
        self._channel: grpc.Channel | None = None
        self._unary: dict[str, Any] = {}

    def _open(self) -> grpc.Channel:
        with self._lock:
            if self.closed:
                raise ValueError
            if not self._channel:
                gate.anchor()
                self._channel = self._new_channel()
                gate.closers.add(self._close)
            return self._channel

    @property
    def has_channel(self) -> bool:
        return self._channel is not None

    def new_trial(self, target: str) -> Connection:
        """Makes a connection to one address of the name. It is closed with this connection, or by `end_trials`."""
        trial = Connection(self.address, self._tls)
        trial.target = target
        with gate, self._lock:
            if self.closed:
                raise self._closed_failure()
            self._trials.append(trial)
            gate.closers.add(self._close)
        return trial

    def adopt(self, trial: Connection) -> None:
        """Takes over the channel of a trial on which a member has answered."""
        with gate, self._lock, trial._lock:
            if self.closed or trial.closed:
                raise self._closed_failure()
            self._channel, trial._channel = trial._channel, None
            self.target, self.meter, self._answered = trial.target, trial.meter, True

    def end_trials(self) -> None:
        with gate:
            self._close_trials()

    def _close_trials(self) -> None:
        with self._lock:
            trials, self._trials = self._trials, []
        for trial in trials:
            trial._close()

    def _new_channel(self) -> grpc.Channel:
        target, name = self.target, self._tls and self._tls.server_name
        # TLS checks the authority, so that must be the name and not the address.
        authority = ("grpc.ssl_target_name_override", name) if name else ("grpc.default_authority", self.address)
        options = [*_OPTIONS, *self.meter.options, authority]
        if not self._tls:
            return grpc.insecure_channel(target, options)
        try:
            credentials = grpc.ssl_channel_credentials(*self._tls.read())
        except InvalidArgument as error:
            # The files were valid at the start. They may be in the middle of their replacement.
            raise Failure(str(error)) from None
        return grpc.secure_channel(target, credentials, options)

    def has_dropped(self) -> bool:
        """Says whether gRPC would connect again by itself: with old certificates, and perhaps to an unchecked member.

        gRPC's own `subscribe` needs a thread that stays inside gRPC, so each fork and each close would wait for it.
        """
        if not self._answered:
            return False
        if (connected := self.meter.is_connected()) is not None:
            return not connected
        # A drop fails the calls and streams that use the connection, and that retires it.
        return not self.users and time.monotonic() - self.used_at > _TRUSTED_IDLE_S

    def close(self) -> None:
        """Ends all calls and streams of the connection with an error."""
        with gate:
            self._close()

    def _close(self) -> None:
        with self._lock:
            self.forked |= gate.forking and not self.closed
            self.closed = True
            channel, self._channel = self._channel, None
        self._close_trials()
        if channel:
            channel.close()
        gate.closers.discard(self._close)

    async def send(self, io: Io, method: Method[M], request: Message, metadata: Metadata, timeout: float | None) -> M:
        """Makes one attempt of a unary call."""
        # Under gevent, each blocking call would occupy a thread of the small pool that the streams need too.
        blocks = (io.blocks or gate.threadless) and not gate.cooperative
        try:
            with gate, uninstrumented():
                unary = self._unary.get(method.name)
                if not unary:
                    unary = self._unary[method.name] = self._stub(self._open().unary_unary, method)
                outcome = (unary if blocks else unary.future)(request, timeout, metadata)
            response: M | None = outcome if blocks else await self._result(io, outcome)
        except grpc.RpcError as error:
            raise self.failure_of(error) from None
        except ValueError:
            raise self._closed_failure() from None
        if response is None:
            # gRPC can drop the answer and still report success, if the channel is closed at that moment.
            raise Failure(f"the answer from {self.address} was lost", happened=Happened.UNKNOWN)
        if not self._answered:
            self.meter.find_socket()
            self._answered = True
        return response

    async def _result(self, io: Io, call: Any) -> Any:
        waker = io.waker()
        call.add_done_callback(waker)
        try:
            await waker.wait(None)
        except BaseException:
            self.cancel(call)
            raise
        return call.result()

    def start_stream(self, method: Method[M], requests: Message | Iterator[Message], metadata: Metadata) -> Any:
        try:
            with gate, uninstrumented():
                channel = self._open()
                form = channel.unary_stream if isinstance(requests, Message) else channel.stream_stream
                return self._stub(form, method)(requests, None, metadata)
        except grpc.RpcError as error:
            raise self.failure_of(error) from None
        except ValueError:
            raise self._closed_failure() from None

    @staticmethod
    def cancel(call: Any) -> None:
        with gate:
            call.cancel()

    @staticmethod
    def _stub(form: Callable[..., Any], method: Method[M]) -> Any:
        return form(f"/quorate.v1.{method.name}", _SERIALIZE, method.response.FromString)

    def _closed_failure(self) -> Failure:
        return Failure(f"the connection to {self.address} was closed")

    def failure_of(self, error: grpc.RpcError) -> Failure:
        """The outcome is `NO` only if the member said so, or if no connection could be opened."""
        code, text = error.code(), error.details() or error.code().name
        if detail := _detail_of(error):
            return _refusal(detail, text)
        if code in _BY_CODE:
            kind, reason = _BY_CODE[code]
            return Failure(f"{self.address} refused the call: {text}", kind, reason, temporary=False)
        if code is grpc.StatusCode.RESOURCE_EXHAUSTED and "larger than max" in text:
            return Failure(f"the answer is too large: {text}", Kind.GIVE_UP, "TOO_LARGE", Happened.UNKNOWN, False)
        unsent = code is grpc.StatusCode.UNAVAILABLE and text.startswith("failed to connect to all addresses")
        text = re.sub(r"^failed to connect to all addresses; last error: ([A-Z]+: )?", "", text)
        if not self._answered:
            for pattern, advice in _TLS_FAULTS.items():
                if re.search(pattern, text):
                    return unusable(f"no TLS connection to {self.address}: {advice} ({text})")
            if re.search("Socket closed|reset by peer|Broken pipe|parsing HTTP/2|End of TCP|[Hh]andshake", text):
                text += "; the member may " + ("not use TLS, or want a client certificate" if self._tls else "want TLS")
        return Failure(f"no answer from {self.address}: {text}", happened=Happened.NO if unsent else Happened.UNKNOWN)


def unusable(message: str) -> Failure:
    """The endpoint will not serve this client, but another endpoint may."""
    return Failure(message, Kind.GIVE_UP, raises=EndpointUnusable)


def _detail_of(error: grpc.RpcError) -> common_pb2.ErrorDetail | None:
    trailers: Any = error.trailing_metadata() or ()
    try:
        for status in (value for key, value in trailers if key == "grpc-status-details-bin"):
            for each in status_pb2.RpcStatus.FromString(status).details:
                if each.type_url.endswith("/quorate.v1.ErrorDetail"):
                    return common_pb2.ErrorDetail.FromString(each.value)
    except DecodeError:
        pass
    return None


def _refusal(detail: common_pb2.ErrorDetail, message: str) -> Failure:
    wire = common_pb2.ErrorDetail
    known = wire.DESCRIPTOR.enum_types_by_name["Kind"].values_by_number.get(detail.kind)
    reason = known.name if known and detail.kind else None
    # A full disk clears soon enough for a retry only if the member names a time.
    temporary = reason in _TEMPORARY or (reason == "DISK_SPACE" and detail.retry_after_ms > 0)
    actions = {
        wire.RETRY: Kind.RETRY,
        wire.RETRY_SAME_ID: Kind.RETRY_SAME_ID,
        wire.FIX_REQUEST: Kind.FIX_REQUEST,
        wire.REACQUIRE: Kind.REACQUIRE,
    }
    return Failure(
        message,
        kind=actions.get(detail.action, Kind.RETRY if temporary else Kind.GIVE_UP),
        reason=reason,
        happened={wire.NO: Happened.NO, wire.YES: Happened.YES}.get(detail.happened, Happened.UNKNOWN),
        temporary=temporary,
        retry_after=detail.retry_after_ms / 1000 or None,
        revision=detail.compact_revision or detail.current_mod_revision,
    )
