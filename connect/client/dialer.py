"""Outbound connections: endpoint selection, mutual TLS and identity verification."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Final, TypeVar

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.proxy.policy.upstream import EndpointSelector, Key
from lictor.connect.proxy.tls.contexts import BadPeer, expect
from lictor.connect.proxycfg.snapshot import Endpoint
from lictor.runtime.tls import Failed, describe_tls_error, open_secured

from .errors import NoEndpoint, NotReached
from .state import MeshState
from .streams import Outgoing
from .tls import AuthorizedStream, Unwelcome, authorizing_context

ProtocolT = TypeVar("ProtocolT", bound=asyncio.BaseProtocol)

ATTEMPTS: Final = 3
"""Endpoints tried for one connection."""
CONNECT_TIMEOUT: Final = 10.0
"""The default connect timeout in seconds."""
READ_LIMIT: Final = 64 * 1024
"""Bytes that a reader buffers before it applies backpressure."""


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

    async def open(
        self,
        factory: Callable[[], ProtocolT],
        service: str,
        *,
        datacenter: str = "",
        timeout: float = CONNECT_TIMEOUT,
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """:meth:`dial` for protocols: ``factory`` is called for each endpoint that is tried."""
        clock = self._state.runtime.clock
        until = clock.now() + timeout
        way = await self._state.selector_for((service, datacenter), until)
        tried: set[Key] = set()
        last = ""
        while len(tried) < ATTEMPTS and (left := until - clock.now()) > 0:
            endpoint = way.choose(tried)
            if endpoint is None:
                break
            tried.add(endpoint.key)
            protocol = factory()
            try:
                stream = await self._try(way, endpoint, protocol, min(left, way.timeout))
            except OSError as error:
                last = f"{endpoint.host}:{endpoint.port}: {describe_tls_error(error)}"
            else:
                return stream, protocol
        if last:
            raise NotReached(f"{service} was not reached: {last}")
        raise NoEndpoint(f"{service} has no healthy instance in the mesh")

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
            identity = state.identity_in(stream)
            if (identity.service, identity.datacenter) != expected:
                raise Unwelcome(f"{identity.uri} and not {service}")
            return identity

        return authorizing_context(ssl.PROTOCOL_TLS_CLIENT, lambda: state.contexts.client, verify)

    async def _try(
        self,
        way: EndpointSelector,
        endpoint: Endpoint,
        protocol: asyncio.BaseProtocol,
        timeout: float,
    ) -> Outgoing:
        """Connect to ``endpoint``, which ``way`` has already counted as in use."""
        clock = self._state.runtime.clock
        began = clock.now()
        try:
            stream = await self._connect(endpoint, protocol, timeout)
        except OSError as error:
            way.failed(endpoint, describe_tls_error(error))
            raise
        except asyncio.CancelledError:
            way.left(endpoint, None)
            raise
        way.ready(endpoint)
        latency = clock.now() - began
        stream.on_end(lambda: way.left(endpoint, latency))
        return stream

    async def _connect(
        self, endpoint: Endpoint, protocol: asyncio.BaseProtocol, timeout: float
    ) -> Outgoing:
        state = self._state

        def verify(stream: AuthorizedStream) -> ServiceIdentity:
            identity = state.identity_in(stream)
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
        return await open_secured(
            runtime.network, runtime.clock, secured, endpoint.host, endpoint.port, timeout=timeout
        )
