"""Outbound connections: endpoint selection, mutual TLS and identity verification."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.errors import ConnectError
from lictor.connect.proxy.policy.upstream import EndpointSelector, Key
from lictor.connect.proxy.tls.contexts import BadPeer, expect
from lictor.connect.proxycfg.snapshot import Endpoint
from lictor.runtime.tls import Failed, describe_tls_error, open_secured

from .errors import NoEndpoint, NotReached
from .state import MeshState, Name
from .streams import Outgoing
from .tls import AuthorizedStream, Unwelcome, authorizing_context

ATTEMPTS: Final = 3
"""Endpoints tried for one connection."""
CONNECT_TIMEOUT: Final = 10.0
"""The default connect timeout in seconds."""
READ_LIMIT: Final = 64 * 1024
"""Bytes that a reader buffers before it applies backpressure."""


@dataclass(frozen=True)
class Choice:
    """An endpoint of the upstream ``name``, which ``way`` has counted as in use."""

    name: Name
    way: EndpointSelector
    endpoint: Endpoint
    timeout: float
    """Seconds for connecting to it."""

    @property
    def is_listed(self) -> bool:
        """Whether it is still a healthy instance."""
        return self.endpoint.key in self.way.endpoints


class NotConnected(ConnectError):
    """An attempt has sent nothing, so another endpoint may be tried."""


class Dialer:
    """Opens connections to other services."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self._context = authorizing_context(
            ssl.PROTOCOL_TLS_CLIENT, lambda: state.contexts.client, state.identity_in
        )
        """Accepts any mesh identity; each dial sets a stricter check. Shared: one takes 100 us."""

    async def dial(
        self, service: str, *, datacenter: str = "", timeout: float = CONNECT_TIMEOUT
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to an instance of ``service`` within ``timeout`` seconds and verify its identity.

        **The peer has not authorized us yet.** In TLS 1.3 the client finishes before the server has
        seen its certificate. If we are denied, the first *read* raises an OSError or returns EOF,
        and earlier writes are lost. Like all asyncio TLS, the connection does not support
        half-close.

        Raises:
            NoEndpoint: there is no healthy instance.
            NotReached: no endpoint was reachable and had the expected identity.
        """
        loop = asyncio.get_running_loop()
        readers: list[asyncio.StreamReader] = []

        def protocol() -> asyncio.StreamReaderProtocol:
            readers.append(asyncio.StreamReader(limit=READ_LIMIT, loop=loop))
            return asyncio.StreamReaderProtocol(readers[-1], loop=loop)

        transport, made = await self.open(protocol, service, datacenter=datacenter, timeout=timeout)
        return readers[-1], asyncio.StreamWriter(transport, made, readers[-1], loop)

    async def open[ProtocolT: asyncio.BaseProtocol](
        self,
        factory: Callable[[], ProtocolT],
        service: str,
        *,
        datacenter: str = "",
        timeout: float = CONNECT_TIMEOUT,
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """:meth:`dial` for protocols: ``factory`` is called for each endpoint that is tried."""

        async def attempt(choice: Choice) -> tuple[asyncio.Transport, ProtocolT]:
            protocol = factory()
            return await self.connect(choice, protocol), protocol

        return await self._attempt((service, datacenter), attempt, timeout)

    async def attempt_host[T](
        self, name: Name, attempt: Callable[[Choice], Awaitable[T]], timeout: float
    ) -> T:
        """For adapters: run ``attempt`` for endpoints of the lower-case ``name``, like ``dial``.

        It raises :class:`NotConnected` to get another endpoint, and ends each choice's use.
        """
        (host, datacenter), spellings = name, self._state.spellings
        clock = self._state.runtime.clock
        until = clock.now() + timeout
        service = await spellings.of(host, datacenter, timeout)
        try:
            return await self._attempt((service, datacenter), attempt, until - clock.now())
        except NotReached:
            left = until - clock.now()
            if left <= 0 or (spelled := await spellings.of(host, datacenter, left)) == service:
                raise
        return await self._attempt((spelled, datacenter), attempt, until - clock.now())

    def is_selected(self, choice: Choice) -> bool:
        """For adapters: whether the endpoint of ``choice`` could be chosen now."""
        return self._state.is_selected(choice.name, choice.endpoint.key)

    async def _attempt[T](
        self, name: Name, attempt: Callable[[Choice], Awaitable[T]], timeout: float
    ) -> T:
        clock = self._state.runtime.clock
        until = clock.now() + timeout
        way = await self._state.selector_for(name, until)
        tried: set[Key] = set()
        last = ""
        while len(tried) < ATTEMPTS and (left := until - clock.now()) > 0:
            endpoint = way.choose(tried)
            if endpoint is None:
                break
            tried.add(endpoint.key)
            try:
                return await attempt(Choice(name, way, endpoint, min(left, way.timeout)))
            except NotConnected as error:
                last = f"{endpoint.host}:{endpoint.port}: {error}"
        if last:
            raise NotReached(f"{name[0]} was not reached: {last}")
        raise NoEndpoint(f"{name[0]} has no healthy instance in the mesh")

    def client_context(self, service: str, *, datacenter: str = "") -> ssl.SSLContext:
        """An asyncio TLS context for other frameworks that accepts only ``service`` as the peer.

        It presents the current leaf. The framework chooses the address; as with :meth:`dial`, a
        denial shows on the first read.

        Raises:
            NotReady: the agent has not supplied our identity yet.
        """
        state = self._state
        expected = (service, datacenter or state.snapshot.datacenter)

        def verify(stream: AuthorizedStream) -> ServiceIdentity:
            identity = state.upstream_identity_in(stream)
            if (identity.service, identity.datacenter) != expected:
                raise Unwelcome(f"{identity.uri} and not {service}")
            return identity

        return authorizing_context(ssl.PROTOCOL_TLS_CLIENT, lambda: state.contexts.client, verify)

    async def connect(self, choice: Choice, protocol: asyncio.BaseProtocol) -> Outgoing:
        """For adapters: connect; the use of ``choice`` ends with the attempt or the connection.

        Raises:
            NotConnected: the endpoint is unreachable, or has another identity.
        """
        clock, way, endpoint = self._state.runtime.clock, choice.way, choice.endpoint
        began = clock.now()
        try:
            stream = await self.secure(endpoint, protocol, choice.timeout)
        except OSError as error:
            way.failed(endpoint, describe_tls_error(error))
            raise NotConnected(describe_tls_error(error)) from error
        except asyncio.CancelledError:
            way.left(endpoint, None)
            raise
        way.ready(endpoint)
        latency = clock.now() - began
        stream.on_end(lambda: way.left(endpoint, latency))
        return stream

    async def secure(
        self, endpoint: Endpoint, protocol: asyncio.BaseProtocol, timeout: float
    ) -> Outgoing:
        """For adapters: a verified connection, which no selector counts. Raises OSError."""
        state = self._state

        def verify(stream: AuthorizedStream) -> ServiceIdentity:
            identity = state.upstream_identity_in(stream)
            state.spellings.saw(unquote(endpoint.identity.rpartition("/")[2]), identity.service)
            try:
                expect(identity, endpoint)
            except BadPeer as error:
                raise Unwelcome(str(error)) from error
            return identity

        def secured(failed: Failed, ready: Callable[[], None]) -> Outgoing:
            return Outgoing(
                self._context, protocol, verify, failed=failed, ready=ready, sni=endpoint.sni
            )

        runtime = state.runtime
        stream = await open_secured(
            runtime.network, runtime.clock, secured, endpoint.host, endpoint.port, timeout=timeout
        )
        stream.watch_peer()
        return stream
