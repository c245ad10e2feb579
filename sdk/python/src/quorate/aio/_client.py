"""The client, and the calls that open handles."""

from __future__ import annotations

import copy
import functools
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Literal, TypeVar

import grpc

from quorate._caches import CacheWatcher
from quorate._callbacks import Callback
from quorate._claims import Claim
from quorate._config import ConfigWatcher
from quorate._connection import Method
from quorate._core import Core, Cores
from quorate._discovery import Registrar, Resolver
from quorate._elections import Observer
from quorate._errors import InvalidArgument, checked_arguments
from quorate._grpc.routes import ChannelSettings
from quorate._health import Check, HealthFunction, to_check
from quorate._holds import Grip
from quorate._leases import KeptLease
from quorate._scopes import current_owner
from quorate._settings import File, resolve
from quorate._streams import Loading
from quorate._types import (
    ClientState,
    Data,
    Duration,
    Health,
    Leader,
    leader_of,
    to_bytes,
    to_health,
    to_limit,
    to_millis,
    to_seconds,
    to_tags,
)
from quorate._watches import PROGRESS_MS, QueueWatcher
from quorate._wire import discovery_pb2, election_pb2, lock_pb2
from quorate._wire.watch_pb2 import WatchCreate

from ._guards import Guard, Leadership, Lease
from ._handles import Cache, Closing, Config, Observation, Registration, Service, Watch
from ._jobs import Jobs
from ._mode import IO, Channel, new_channel, opens, run

T = TypeVar("T")
L = TypeVar("L", bound=Loading)

_LEADER = Method("Election/Leader", election_pb2.LeaderResponse)
_SERVICES = Method("Discovery/Services", discovery_pb2.ServicesResponse)
_SCOPES = {"key": WatchCreate.KEY, "children": WatchCreate.CHILDREN, "subtree": WatchCreate.SUBTREE}


@opens
async def connect(
    endpoints: str | Sequence[str] | None = None,
    *,
    timeout: Duration | None = None,
    tls_dir: File | None = None,
    ca: File | None = None,
    cert: File | None = None,
    key: File | None = None,
    server_name: str | None = None,
    user: str | None = None,
    password: str | None = None,
    password_file: File | None = None,
    token: str | None = None,
    token_file: File | None = None,
    cache_dir: File | None = None,
    identity_file: File | None = None,
    shutdown_wait: Duration = 5,
    environ: Mapping[str, str] | None = None,
) -> Client:
    """Connects to a cluster, and logs in.

    A missing argument comes from the variable of the command line, such as `QUORATE_ENDPOINTS` or `QUORATE_TLS_DIR`.
    Files are read again for each new connection or login.

    Args:
        endpoints: The members as "host:port", in a list or separated by commas. The default is "127.0.0.1:2379".
            "https://" or any TLS setting turns TLS on.
        timeout: The limit of each call with all its attempts. The default is 5 s.
        tls_dir: A directory with `ca.crt`, and perhaps `client.crt` and `client.key`, or `tls.crt` and `tls.key`.
        ca: The file with the trusted CA certificates. The default is that of the system.
        cert: The file with the client's certificate.
        key: The file with its key, if `cert` does not contain it.
        server_name: The name in the members' certificates, if it is not the host of the endpoints.
        user: The user who logs in.
        password: The password of the user.
        password_file: A file whose first line is the password.
        token: An API token, instead of a user.
        token_file: A file whose first line is the token.
        cache_dir: A folder for copies of caches, configurations and services. With it, a program starts during an
            outage.
        identity_file: A file with secret keys of age, with which typed configurations open sealed values.
        shutdown_wait: How long `close` waits for the blocks and jobs that work under a lock.
        environ: The variables to use instead of `os.environ`.

    Raises:
        InvalidArgument: A setting is wrong.
        Unavailable: No member has answered within `timeout`, and there is no `cache_dir`.
        EndpointUnusable: The TLS settings do not fit, or all members are older than 0.3.0.
        AccessDenied: The password is wrong.
    """
    tls = {"tls_dir": tls_dir, "ca": ca, "cert": cert, "key": key, "server_name": server_name}
    login = {
        "user": user,
        "password": password,
        "password_file": password_file,
        "token": token,
        "token_file": token_file,
    }
    arguments = tls | login | {"cache_dir": cache_dir, "identity_file": identity_file}
    settings = resolve(endpoints, timeout, arguments, os.environ if environ is None else environ)
    client = Client(Cores(settings, to_seconds(shutdown_wait, "shutdown_wait", zero=True)))
    try:
        await run(client._core().caller.connect(IO))
    except BaseException:
        await client.close()
        raise
    return client


class Client(Jobs, Closing):
    """A client of a cluster, made by `connect`. One is enough for a program.

    Any thread and any event loop may use it. So may the child of a `fork`, where its first use also reopens
    the caches, configurations and services. Other handles stay with the parent.
    """

    def __init__(self, cores: Cores) -> None:
        self._cores = cores

    def _core(self) -> Core:
        return self._cores.current()

    async def close(self) -> None:
        """Deregisters, drains, ends all waits, signals the holders, waits for them, releases, and stops all threads.

        A block or job that outlasts `shutdown_wait`, or makes this call, keeps its lock until the TTL is over. A normal
        exit of the program closes the client too.
        """
        await run(self._cores.close(IO))

    @property
    def state(self) -> ClientState:
        """Whether the client reaches a quorum. A client without calls or handles notices no outage."""
        return self._core().caller.contact.state

    def on_state(self, callback: Callable[[ClientState], object]) -> None:
        """Calls a function with the current state, and again after each change. It runs as for `Cache.on_change`."""
        Callback(IO, self._core().caller.contact, callback, lambda: self.state, lambda: self.state).start()

    async def _load(self, make: Callable[[Core], L]) -> L:
        core = self._core()
        return await run(core.runtime.open(IO, core.load(make)))

    @opens
    async def watch(
        self, key: Data, *, scope: Literal["key", "children", "subtree"] = "key", start_revision: int = 0
    ) -> Watch:
        """Watches keys, and returns once the watch has started.

        Args:
            key: A key, or a path for the other scopes.
            scope: The key alone, the direct children of the path, or the path and all below it.
            start_revision: The first revision to deliver. With 0, the watch delivers all later changes.
        """
        with checked_arguments:
            if scope not in _SCOPES:
                raise InvalidArgument(f'scope must be "key", "children" or "subtree", not {scope!r}')
            create = WatchCreate(key=to_bytes(key), scope=_SCOPES[scope], start_revision=start_revision)
        create.progress_interval_ms = PROGRESS_MS
        return Watch(await self._load(lambda core: QueueWatcher(core.watches, create)))

    @opens
    async def cache(self, path: str, *, configuration_only: bool = False) -> Cache:
        """Keeps a path and all keys below it in memory, and returns once they are loaded.

        With `configuration_only`, the cache leaves out the keys of locks, elections and jobs, as `config` does.
        """
        return Cache(await self._load(lambda core: CacheWatcher(core.watches, path, configuration_only)), self._cores)

    @opens
    async def config(
        self, path: str, target: Callable[..., T], *, reader: str | None = None, program: str | None = None
    ) -> Config[T]:
        """Keeps a key or a subtree in memory as a typed value, and returns once it has a valid one.

        The keys of locks, elections and jobs are no part of it. A sealed value is opened if `target` reads it, unless
        its field is a `SealedText`.

        Args:
            path: A key with JSON or a single value, or a directory whose relative paths are nested fields.
            target: A dataclass, a model of pydantic, or a type such as `int` or `list[str]`. Or a function that takes
                the `Tree`, and raises an exception if that is invalid.
            reader: The name in `quorate readers`, by which a rollout chooses this process. It has at most 128 bytes.
                The default is `QUORATE_READER`, or else "HOST-PID".
            program: The program to which the reader belongs. Each step of a rollout tries each program. The default is
                `QUORATE_PROGRAM`. Without both, the cluster goes by the reader's name or the script.

        Raises:
            InvalidConfig: The keys do not fit, and there is no valid copy in `cache_dir`.
        """
        watcher = await self._load(lambda core: ConfigWatcher(core.watches, path, target, reader, program))
        return Config(watcher, self._cores)

    @opens
    async def lease(self, ttl: Duration = 10) -> Lease:
        """Creates a lease, and renews it until it is closed. Without renewals, it ends after `ttl`, at least 0.5 s."""
        core, seconds = self._core(), to_seconds(ttl, "ttl")
        return Lease(await run(core.runtime.open(IO, core.keeper.grant(seconds))))

    @opens
    async def lock(
        self,
        name: Data,
        *,
        wait: Duration | None = None,
        ttl: Duration = 10,
        shared: bool = False,
        permits: int | None = None,
        lease: Lease | None = None,
        owner: str = "",
        reentrant: bool = False,
        lock_delay: Duration = 0,
    ) -> Guard:
        """Waits for a lock, in the order of arrival. An interrupted or cancelled wait leaves the queue.

        Args:
            name: The name of the lock. Do not use a name below that of another lock, such as "a/b" beside "a".
            wait: The longest wait. 0 only tries. With None there is no limit, also while the cluster is down.
            ttl: The lock is free again this long after the holder has died.
            shared: Hold the lock together with other shared holders.
            permits: Admit this many holders. All must pass the same number.
            lease: Tie the lock to this lease of the same client, instead of one of its own with `ttl`.
            owner: A name of the holder, for operators who list the contenders. They see "host:pid" by default.
            reentrant: Join a reentrant hold of this client with the same mode and `owner`. Without `owner`, join that
                of the same thread or task. The last guard releases the lock.
            lock_delay: If the holder's lease ends, the lock stays taken for this time. A release frees it at once.

        Raises:
            LockBusy: Others held the lock until `wait` was over.
            LockLost: The lock was granted, but lost before the answer arrived.
            InvalidArgument: The caller would wait for ever for its own enclosing block.
        """
        if shared and permits is not None:
            raise InvalidArgument("a lock is either shared or has permits; pass only one of them")
        mode = lock_pb2.SHARED if shared else lock_pb2.EXCLUSIVE if permits is None else lock_pb2.PERMIT
        with checked_arguments:
            request = lock_pb2.AcquireRequest(name=to_bytes(name, "name"), mode=mode, permits=permits, owner=owner)
        if delay := to_seconds(lock_delay, "lock_delay", zero=True):
            request.lock_delay_ms = to_millis(delay)

        def take() -> Coroutine[Any, Any, Grip]:
            return self._take(request, ttl, lease, wait, (owner or current_owner()) if reentrant else None)

        return await Guard._open(take)

    @opens
    async def campaign(
        self,
        name: Data,
        value: Data = "",
        *,
        wait: Duration | None = None,
        ttl: Duration = 10,
        lease: Lease | None = None,
    ) -> Leadership:
        """Waits until the caller leads an election. Others can read `value`, such as the leader's address.

        The other arguments and the errors are those of `lock`.
        """
        request = election_pb2.CampaignRequest(name=to_bytes(name, "name"), value=to_bytes(value, "value"))
        take = functools.partial(self._take, request, ttl, lease, wait, None)
        return await Leadership._open(take)

    def _session(self, lease: Lease | None) -> KeptLease | None:
        if lease is not None and not (isinstance(lease, Lease) and lease._resource.runtime is self._core().runtime):
            raise InvalidArgument("lease must come from the same client, in this process")
        return lease._resource if lease else None

    def _take(
        self, request: Any, ttl: Duration, lease: Lease | None, wait: Duration | None, owner: object
    ) -> Coroutine[Any, Any, Grip]:
        claim = Claim(copy.deepcopy(request), to_seconds(ttl, "ttl"), self._session(lease), owner)
        return self._core().claims.take(IO, claim, to_limit(wait, "wait"))

    async def leader(self, name: Data) -> Leader | None:
        """Returns the leader of an election, or None."""
        return leader_of(await self._read(_LEADER, election_pb2.LeaderRequest(name=to_bytes(name, "name"))))

    @opens
    async def observe(self, name: Data) -> Observation:
        """Follows who leads an election."""
        election = to_bytes(name, "name")
        return Observation(await self._load(lambda core: Observer(core.caller, election)))

    @opens
    async def register(
        self,
        service: str,
        instance: str,
        *,
        address: str | None = None,
        port: int,
        tags: Iterable[str] = (),
        metadata: Mapping[str, str] | None = None,
        zone: str = "",
        weight: int = 100,
        health: Health | Callable[[], object] | None = None,
        health_interval: Duration = 2,
        health_timeout: Duration = 5,
        checks: Iterable[Check] = (),
        drain: Duration = 1,
        ttl: Duration = 15,
        background: bool = False,
    ) -> Registration:
        """Registers an instance of a service, and returns once callers can find it.

        If another program has the id with the same address and port, the call returns at once. The registration then
        stands by as "registering", and takes over when the other ends. With another address, the call waits for up to
        `ttl` and 5 s.

        Args:
            service: The name of the service, of lower-case letters, digits, "-", "_" and ".".
            instance: The id of the instance within the service.
            address: The IP address or host name at which callers reach the instance. Without it, or with "0.0.0.0" or
                "::", the library takes the local address of its route to the cluster.
            port: Its port.
            tags: The tags by which callers can filter.
            metadata: Further information for callers.
            zone: The zone, which callers can prefer.
            weight: The share of the load, relative to other instances: 1 to 65 535.
            health: The first health, which `Registration.report` changes. The default is "passing", or "critical" until
                `checks` have passed. Or a function that the library calls, also once before it registers: None and True
                are passing, a `Health` is itself, and any other result or an exception is critical. A plain function
                has its own thread. In `quorate.aio`, a coroutine runs on the caller's event loop.
            health_interval: The pause between two calls of that function.
            health_timeout: A call that takes longer makes the instance critical. A coroutine is then cancelled.
            checks: The checks that the members run. A TTL check cannot be combined with a health function.
            drain: How long `close` waits after the deregistration, so that the callers learn of it.
            ttl: The instance is removed this long after the program has died.
            background: Return at once, and register when the cluster answers. Refusals are logged.
        """
        seconds, drain_s = to_seconds(ttl, "ttl"), to_seconds(drain, "drain", zero=True)
        timing = to_seconds(health_interval, "health_interval"), to_seconds(health_timeout, "health_timeout")
        function = HealthFunction(IO, health, *timing) if callable(health) else None
        if weight == 0:
            raise InvalidArgument('weight must be at least 1; for an instance without load, report "critical"')
        with checked_arguments:
            wire = discovery_pb2.Instance(service=service, id=instance, address=address, port=port, zone=zone)
            wire.weight = weight
            wire.checks.extend(to_check(each, at, has_function=callable(health)) for at, each in enumerate(checks))
            if not callable(health) and (health is not None or not wire.checks):
                wire.health = to_health("passing" if health is None else health)
            wire.tags.extend(to_tags(tags))
            wire.metadata.update(metadata or {})

        def registrar(core: Core) -> Registrar:
            return Registrar(core.caller, wire, seconds, function, drain=drain_s, background=background)

        return Registration(await self._load(registrar))

    @opens
    async def service(self, name: str, *, tags: Iterable[str] = (), prefer_zone: str | None = None) -> Service:
        """Keeps the healthy instances of a service in memory, and returns once they are loaded.

        Args:
            name: The name of the service.
            tags: Take only instances that have all of these tags.
            prefer_zone: `Service.pick` takes the instances of this zone that have not expired, while there are any.
        """
        with checked_arguments:
            request = discovery_pb2.WatchServiceRequest(service=name, tags=to_tags(tags))
        return Service(await self._load(lambda core: Resolver(core.caller, request, prefer_zone)), self._cores)

    @opens
    async def grpc_channel(
        self,
        name: str,
        *,
        tags: Iterable[str] = (),
        prefer_zone: str | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        options: Iterable[tuple[str, Any]] = (),
        interceptors: Iterable[Any] = (),
        idempotent: Iterable[str] = (),
    ) -> Channel:
        """Opens a channel for gRPC stubs that picks an instance of a service for each call.

        A call that has not reached an instance tries the others, within its `timeout`. Without instances, it fails
        with UNAVAILABLE, unless it has `wait_for_ready`. Keep the channel: it lasts until it or the client is closed.

        Args:
            name: The name of the service. It is also the authority, and the name that TLS checks.
            tags: As for `service`.
            prefer_zone: As for `service`.
            credentials: Those of a secure channel. Without them, the channel does not use TLS.
            options: gRPC's options for the channel to each instance.
            interceptors: gRPC's interceptors. In `quorate.aio`, they run for each attempt.
            idempotent: The methods without streams that may run twice, as "Get" or "/shop.Orders/Get". After
                UNAVAILABLE or CANCELLED, they are repeated, at another instance if there is one.
        """
        settings = ChannelSettings(name, credentials, options, interceptors, idempotent)
        return new_channel(await self.service(name, tags=tags, prefer_zone=prefer_zone), settings)

    async def services(self) -> AsyncIterator[str]:
        """Yields the names of all services, in order."""
        request = discovery_pb2.ServicesRequest()
        while True:
            page = await self._read(_SERVICES, request)
            for service in page.services:
                yield service.name
            if not page.next_cursor:
                return
            request.cursor = page.next_cursor
