"""Transports for httpx that call services by name. They need the extra `quorate[httpx]`.

    http = httpx.Client(transport=quorate.httpx.Transport(q.service("orders")))
    http.get("http://orders/open")

After a failure to connect, any request tries the other instances. After a broken connection, a timeout or the status
502, 503 or 504, only an idempotent request whose body is in memory does, within a budget.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import httpx

import quorate
from quorate._balance import ATTEMPTS, CONNECT_WITHIN_S

__all__ = ["AsyncTransport", "Transport"]

_IDEMPOTENT = frozenset(["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"])
_UNAVAILABLE = (502, 503, 504)
_NOT_CONNECTED = (httpx.ConnectError, httpx.ConnectTimeout)
_BROKEN = (httpx.NetworkError, httpx.ReadTimeout, httpx.WriteTimeout, httpx.RemoteProtocolError)


class _Attempts:
    """The decisions about one request, which both transports share."""

    def __init__(self, service: quorate.Service | quorate.aio.Service, request: httpx.Request) -> None:
        resolver = service._resource
        try:
            resolver.require_open()
            self._attempt = resolver.pick()
        except quorate.QuorateError as error:
            raise httpx.ConnectError(str(error), request=request) from error
        self._balancer, self._request = resolver.balancer, request
        repeatable = request.method in _IDEMPOTENT and isinstance(request.stream, httpx.ByteStream)
        self._retries = ATTEMPTS - 1 if repeatable else 0
        self._tried: set[str] = set()
        self.done = False
        # The last response stays open, because no later attempt may get one.
        self.response: httpx.Response | None = None

    @contextlib.contextmanager
    def next(self) -> Iterator[httpx.Request]:
        """Surrounds one attempt, which sets `response`."""
        try:
            yield self._addressed()
        except (*_NOT_CONNECTED, *_BROKEN) as error:
            self._failed(type(error).__name__, connected=not isinstance(error, _NOT_CONNECTED))
            if self.done and not self.response:
                raise
        except BaseException:
            self._balancer.dropped(self._attempt)
            raise
        else:
            if self.response and self.response.status_code in _UNAVAILABLE:
                self._failed(f"the status {self.response.status_code}", connected=True)
            else:
                self._balancer.succeeded(self._attempt)
                self.done = True

    def _addressed(self) -> httpx.Request:
        request, instance = self._request, self._attempt.instance
        timeouts = dict(request.extensions.get("timeout", {}))
        timeouts["connect"] = min(timeouts.get("connect") or CONNECT_WITHIN_S, CONNECT_WITHIN_S)
        extensions = {"sni_hostname": request.url.host, **request.extensions, "timeout": timeouts}
        url = request.url.copy_with(host=instance.address, port=instance.port)
        return httpx.Request(request.method, url, headers=request.headers, stream=request.stream, extensions=extensions)

    def _failed(self, cause: str, *, connected: bool) -> None:
        balancer = self._balancer
        balancer.failed(self._attempt, cause, at_once=not connected)
        self._tried.add(self._attempt.instance.id)
        self._retries -= connected
        may_retry = not connected or (self._retries >= 0 and balancer.take_retry())
        if may_retry and (other := balancer.pick(self._tried)):
            self._attempt = other
        else:
            self.done = True


def _shared(options: dict[str, Any]) -> dict[str, Any]:
    """Loads the CA certificates once for all pools."""
    tls = {name: options.pop(name) for name in ("verify", "cert", "trust_env") if name in options}
    return options | {"verify": httpx.create_ssl_context(**tls)}


class Transport(httpx.BaseTransport):
    """Sends requests for the names of services to their instances, and all others to their hosts.

    The `Host` header and the name for TLS stay that of the service. Without instances, it raises `httpx.ConnectError`.

    Args:
        services: The services. Closing the transport leaves them open.
        options: The arguments of `httpx.HTTPTransport`, such as `verify`. `proxy` applies only to other hosts.
    """

    def __init__(self, *services: quorate.Service | quorate.aio.Service, **options: Any) -> None:
        options = _shared(options)
        self._others = httpx.HTTPTransport(**options)
        options.pop("proxy", None)
        # Each service has its own pool, because TLS has checked a connection for only one name.
        self._routes = {each.name: (each, httpx.HTTPTransport(**options)) for each in services}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Sends a request. httpx calls this."""
        if request.url.host not in self._routes:
            return self._others.handle_request(request)
        service, pool = self._routes[request.url.host]
        attempts = _Attempts(service, request)
        try:
            while not attempts.done:
                with attempts.next() as addressed:
                    earlier, attempts.response = attempts.response, pool.handle_request(addressed)
                    if earlier:
                        earlier.close()
        except BaseException:
            if attempts.response:
                attempts.response.close()
            raise
        assert attempts.response
        return attempts.response

    def close(self) -> None:
        """Closes all connections."""
        self._others.close()
        for _, pool in self._routes.values():
            pool.close()


class AsyncTransport(httpx.AsyncBaseTransport):
    """Like `Transport`, for `httpx.AsyncClient`."""

    def __init__(self, *services: quorate.Service | quorate.aio.Service, **options: Any) -> None:
        options = _shared(options)
        self._others = httpx.AsyncHTTPTransport(**options)
        options.pop("proxy", None)
        self._routes = {each.name: (each, httpx.AsyncHTTPTransport(**options)) for each in services}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Sends a request. httpx calls this."""
        if request.url.host not in self._routes:
            return await self._others.handle_async_request(request)
        service, pool = self._routes[request.url.host]
        attempts = _Attempts(service, request)
        try:
            while not attempts.done:
                with attempts.next() as addressed:
                    earlier, attempts.response = attempts.response, await pool.handle_async_request(addressed)
                    if earlier:
                        await earlier.aclose()
        except BaseException:
            if attempts.response:
                await attempts.response.aclose()
            raise
        assert attempts.response
        return attempts.response

    async def aclose(self) -> None:
        """Closes all connections."""
        await self._others.aclose()
        for _, pool in self._routes.values():
            await pool.aclose()
