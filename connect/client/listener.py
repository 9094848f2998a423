"""Inbound connections: authorization, and revocation when intentions change."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary, WeakSet, proxy, ref

from prometheus_client.registry import CollectorRegistry

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.request_normalization import Headers
from lictor.connect.intentions.flows import TCP, Flows
from lictor.connect.proxy.policy.rbac import Admission
from lictor.connect.proxycfg.snapshot import EPOCH_GRACE, HTTP, Snapshot
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.interfaces import Listener
from lictor.runtime.logs.library_log import LibraryLog
from lictor.runtime.rejections import Rejections

from .authorizer import RequestAuthorizer
from .dialer import READ_LIMIT
from .drain import Drain
from .http_requests import Decision, Received
from .state import EPOCH_ENDED, MeshState
from .streams import Incoming
from .tls import AuthorizedStream, Unwelcome, authorized, authorizing_context

log = LibraryLog("mesh", fallback="lictor.mesh")

SETTINGS_TIMEOUT: Final = 5.0
"""Seconds in which a server must answer the start of an HTTP/2 connection."""

Handler: TypeAlias = Callable[
    [asyncio.StreamReader, asyncio.StreamWriter, ServiceIdentity], Awaitable[None]
]
Accept: TypeAlias = Callable[[Callable[[], asyncio.BaseProtocol]], Awaitable[Listener]]
"""Starts to accept connections, each with a new protocol."""


class MeshListener:
    """Accepts connections from other services."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self._authorized: WeakKeyDictionary[AuthorizedStream, bool] = WeakKeyDictionary()
        """The authorized streams, and whether each is authorized per request."""
        self._open_requests: dict[object, tuple[AuthorizedStream, Received]] = {}
        self._listeners: list[Listener] = []
        self.flows = Flows()
        """Inbound flows that were not reported yet."""
        self._requests = RequestAuthorizer(state, self.flows)
        clock, bounds = state.runtime.clock, state.bounds
        self._arrivals = AdmissionControl(
            Rejections(clock, CollectorRegistry(), metric="lictor_mesh_refused_connections_total"),
            handshake_timeout=bounds.handshake_timeout,
            per_source=0,
            ungreeted_limit=bounds.max_handshakes,
        )
        self.drain = Drain(clock, self._arrivals)
        state.on_policy = self._reauthorize
        state.on_change = self._follow_roots

    async def serve(self, handler: Handler, host: str, port: int) -> Listener:
        """Run ``handler`` for each authorized connection.

        It gets the reader, the writer and the caller in its own task; the writer is closed
        afterwards. A denied peer gets nothing beyond the TLS handshake. If a peer's authorization
        is revoked, the connection is closed and the reader raises.
        """
        loop = asyncio.get_running_loop()

        async def carried(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            peer = self.peer_of(writer)
            try:
                await handler(reader, writer, peer)
            except OSError as error:
                log.info("connection ended", source=peer.service, error=str(error))
            except Exception:
                log.exception("handler failed", source=peer.service)
            finally:
                writer.close()

        def protocol() -> asyncio.BaseProtocol:
            reader = asyncio.StreamReader(limit=READ_LIMIT, loop=loop)
            return asyncio.StreamReaderProtocol(reader, carried, loop=loop)

        return await self.listen(protocol, host, port)

    async def listen(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
        *,
        requests: bool = False,
    ) -> Listener:
        """:meth:`serve` for protocols; for ``requests`` see :meth:`server_context`."""
        accept = partial(self._state.runtime.network.serve_stream, host=host, port=port)
        return await self._listen(self.server_context(requests=requests), factory, accept)

    async def listen_for_adapter(
        self, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int
    ) -> Listener:
        """:meth:`listen` for an adapter that puts every request through :meth:`authorizing`."""
        network = self._state.runtime.network
        return await self.accept_for_adapter(
            factory, partial(network.serve_stream, host=host, port=port)
        )

    async def accept_for_adapter(
        self, factory: Callable[[], asyncio.BaseProtocol], accept: Accept
    ) -> Listener:
        """:meth:`listen_for_adapter` on the socket of ``accept``."""
        context = self._inbound_context(requests=True, gated=False)
        return await self._listen(context, factory, accept)

    def server_context(self, *, requests: bool = False) -> ssl.SSLContext:
        """An asyncio TLS context for other frameworks that accepts only authorized services.

        It presents the current leaf. The handshake fails for a peer that has no mesh identity or is
        denied; once authorization is revoked, reads and writes fail.

        With ``requests`` the connections carry HTTP, and each request is authorized before the
        framework can read it. Services whose intention has only HTTP permissions may then connect;
        without it they are denied. The context answers a denied request itself.
        """
        return self._inbound_context(requests=requests, gated=requests)

    def permit(
        self, stream: object, method: str, path: str, headers: Mapping[str, str]
    ) -> Admission:
        """Authorize one HTTP request from the peer of ``stream``, the connection's ``ssl_object``.

        ``path`` is as received; it is normalized as a sidecar would, by the ``mesh`` entry too, and
        its query is read only for a JWT, whose claims the result has. If permissions match on
        paths, an ambiguous path is denied, and so is one whose segments are changed by
        normalization, because the framework routes by the raw path. Ambiguous headers are denied
        likewise, and so are those that permissions match on but :meth:`kept_headers` drops, and
        those that override a path or method that permissions match on. An allowed request counts
        against the service's rate limits.

        A request that is not allowed should be answered with the ``status`` of the result.

        Raises:
            Unwelcome: it is not a mesh stream.
        """
        received = self._received(stream, method, path, tuple(headers.items()))  # every value
        return self._decide(authorized(stream), received).admission

    async def wait_for_keys(
        self, stream: object, method: str, target: str, headers: Headers
    ) -> None:
        """Before :meth:`authorizing`: wait briefly if the request's JWT may have a new key."""
        headers = self._requests.without_overrides(_peer(stream).service, headers)
        await self._requests.wait_for_keys(self._received(stream, method, target, headers))

    @contextmanager
    def authorizing(
        self, stream: object, method: str, target: str, headers: Headers
    ) -> Iterator[Decision]:
        """:meth:`permit` for an adapter, which does this for every request of ``stream``.

        The block handles the request, with the headers of the decision. If new intentions deny the
        request meanwhile, the connection is revoked.
        """
        headers = self._requests.without_overrides(_peer(stream).service, headers)
        received = self._received(stream, method, target, self._requests.kept(headers))
        connection, key = authorized(stream), object()
        decision = self._decide(connection, received)
        if decision.admission.allowed:
            self._open_requests[key] = connection, received
        try:
            yield decision
        finally:
            self._open_requests.pop(key, None)

    def kept_headers(self, headers: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
        """The headers of a request that the application may see.

        A caller's ``x-forwarded-client-cert`` is dropped, and what the ``mesh`` entry drops.
        """
        return self._requests.kept(tuple(headers.items()))

    def peer_of(self, connection: asyncio.StreamWriter | asyncio.BaseTransport) -> ServiceIdentity:
        """The identity of the peer.

        Raises:
            Unwelcome: it is not a mesh connection.
        """
        return _peer(connection.get_extra_info("ssl_object"))

    async def take_no_more(self) -> None:
        """Close the listeners and revoke every connection: intentions are no longer watched."""
        for listener in self._listeners:
            await listener.close()
        self._listeners.clear()
        for stream in list(self._authorized):
            stream.revoke(f"{self._state.service} has left the mesh")

    # -- internals ---------------------------------------------------------------------------------

    async def _listen(
        self,
        context: ssl.SSLContext,
        factory: Callable[[], asyncio.BaseProtocol],
        accept: Accept,
    ) -> Listener:
        limit = self._state.bounds.max_connections

        def incoming() -> asyncio.BaseProtocol:
            return Incoming(context, factory(), self._arrivals, limit=limit)

        listener = await accept(incoming)
        self._listeners.append(listener)
        return listener

    def _inbound_context(self, *, requests: bool, gated: bool) -> ssl.SSLContext:
        state = self._state

        def verify(stream: AuthorizedStream) -> ServiceIdentity:
            identity = state.identity_in(stream)
            admission = self._admission(identity.service, requests=requests)
            if not (requests and admission.allowed):  # else its requests are counted
                self._requests.note(identity.service, admission, HTTP if requests else TCP)
            if not admission.allowed:
                log.info("connection denied", source=identity.service, reason=admission.reason)
                raise Unwelcome(admission.reason)
            self._authorized[stream] = requests
            self.drain.arrivals += 1
            if gated:
                send = partial(AuthorizedStream.send, proxy(stream))  # no reference cycle
                admit_preface = partial(self._admit_preface, identity.service, ref(stream))
                stream.gate = self._requests.gate(identity.service, send, admit_preface)
            return identity

        return authorizing_context(ssl.PROTOCOL_TLS_SERVER, lambda: state.contexts.server, verify)

    def _admit_preface(self, source: str, stream: ref[AuthorizedStream]) -> bool:
        """Whether a server that may not speak HTTP/2 can read its preface from ``source``."""
        is_allowed = self._admission(source, requests=False).allowed
        if not is_allowed:
            asyncio.get_running_loop().call_later(SETTINGS_TIMEOUT, self._require_http2, stream)
        return is_allowed

    def _require_http2(self, reference: ref[AuthorizedStream]) -> None:
        if (stream := reference()) and stream.gate and stream.gate.awaits_settings:
            stream.revoke(why := "the caller speaks HTTP/2, and the server has sent no settings")
            log.warning("connection closed", source=_peer(stream).service, reason=why)

    def _received(self, stream: object, method: str, target: str, headers: Headers) -> Received:
        return self._requests.received(_peer(stream).service, method, target, headers)

    def _decide(self, stream: AuthorizedStream, received: Received) -> Decision:
        self.drain.arrivals += 1
        is_counted = stream.gate is not None
        return self._requests.decide(received) if is_counted else self._requests.admit(received)

    def _admission(self, source: str, *, requests: bool) -> Admission:
        rbac = self._state.rbac
        return rbac.admit_http(source) if requests else rbac.admit(source)

    def _reauthorize(self) -> None:
        """Revoke connections and requests that are no longer allowed."""
        open_requests = list(self._open_requests.values())
        for stream, requests in list(self._authorized.items()):
            admission = self._admission(_peer(stream).service, requests=requests)
            if not admission.allowed:
                self._revoke(stream, admission.reason)
            elif stream.gate is not None:
                open_requests += ((stream, each) for each in stream.gate.open_requests)
        for stream, received in open_requests:
            admission = self._requests.decide(received).admission
            if not (admission.allowed or stream.revoked) and admission.status == 403:
                self._revoke(stream, admission.reason)

    def _follow_roots(self, before: Snapshot, snapshot: Snapshot) -> None:
        """End the connections that would outlast their caller's retired root."""
        if snapshot.retires_root_of(before):
            for stream in self._authorized:
                stream.drain()
        if snapshot.connection_epoch != before.connection_epoch:
            self._end_epoch()

    def _end_epoch(self) -> None:
        """Give the connections that are open now a moment to end, and revoke the rest."""
        present = WeakSet(self._authorized)

        def revoke() -> None:
            for stream in list(present):
                self._revoke(stream, EPOCH_ENDED)

        asyncio.get_running_loop().call_later(EPOCH_GRACE, revoke)

    def _revoke(self, stream: AuthorizedStream, reason: str) -> None:
        log.info("connection revoked", source=_peer(stream).service, reason=reason)
        self._authorized.pop(stream, None)
        stream.revoke(reason)


def _peer(stream: object) -> ServiceIdentity:
    peer = authorized(stream).peer
    if peer is None:
        raise Unwelcome("the peer is not authenticated yet")
    return peer
