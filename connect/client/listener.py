"""Inbound connections: authorization, and revocation when intentions change."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Mapping
from typing import TypeAlias
from weakref import WeakKeyDictionary

import structlog
from prometheus_client.registry import CollectorRegistry

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.config_entries import RequestNormalization
from lictor.connect.discovery.request_normalization import (
    Rejection,
    filter_headers,
    normalize,
    without_identity,
)
from lictor.connect.intentions import paths
from lictor.connect.intentions.flows import TCP, Flows
from lictor.connect.intentions.permissions import (
    AMBIGUOUS,
    AMBIGUOUS_FIELD,
    AMBIGUOUS_VALUE,
    Request,
)
from lictor.connect.proxy.policy.rbac import Admission
from lictor.connect.proxycfg.snapshot import HTTP
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.interfaces import Listener
from lictor.runtime.rejections import Rejections

from .dialer import READ_LIMIT
from .state import MeshState
from .streams import Incoming
from .tls import AuthorizedStream, Unwelcome, authorized, authorizing_context

log = structlog.get_logger("mesh")

Handler: TypeAlias = Callable[
    [asyncio.StreamReader, asyncio.StreamWriter, ServiceIdentity], Awaitable[None]
]


class MeshListener:
    """Accepts connections from other services."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self._authorized: WeakKeyDictionary[AuthorizedStream, bool] = WeakKeyDictionary()
        """The authorized streams, and whether each is also authorized per request."""
        self._listeners: list[Listener] = []
        self.flows = Flows()
        """Inbound flows that were not reported yet."""
        clock, bounds = state.runtime.clock, state.bounds
        self._arrivals = AdmissionControl(
            Rejections(clock, CollectorRegistry(), metric="lictor_mesh_refused_connections_total"),
            handshake_timeout=bounds.handshake_timeout,
            per_source=0,
            ungreeted_limit=bounds.max_handshakes,
        )
        state.on_policy = self._reauthorize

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
        context = self.server_context(requests=requests)
        limit = self._state.bounds.max_connections

        def incoming() -> asyncio.BaseProtocol:
            return Incoming(context, factory(), self._arrivals, limit=limit)

        listener = await self._state.runtime.network.serve_stream(incoming, host, port)
        self._listeners.append(listener)
        return listener

    def server_context(self, *, requests: bool = False) -> ssl.SSLContext:
        """An asyncio TLS context for other frameworks that accepts only authorized services.

        It presents the current leaf. The handshake fails for a peer that has no mesh identity or is
        denied; once authorization is revoked, reads and writes fail.

        With ``requests`` the framework must call :meth:`permit` for each HTTP request. Services
        whose intention has only HTTP permissions may then connect; without it they are denied.
        """
        state = self._state

        def verify(stream: AuthorizedStream) -> ServiceIdentity:
            identity = state.identity_in(stream)
            admission = self._admission(identity.service, requests=requests)
            if not (requests and admission.allowed):  # else its requests are counted
                self._note(identity.service, admission, HTTP if requests else TCP)
            if not admission.allowed:
                log.info("connection denied", source=identity.service, reason=admission.reason)
                raise Unwelcome(admission.reason)
            self._authorized[stream] = requests
            return identity

        return authorizing_context(ssl.PROTOCOL_TLS_SERVER, lambda: state.contexts.server, verify)

    def permit(
        self, stream: object, method: str, path: str, headers: Mapping[str, str]
    ) -> Admission:
        """Authorize one HTTP request from the peer of ``stream``, the connection's ``ssl_object``.

        ``path`` is as received; it is normalized as a sidecar would, by the ``mesh`` entry too, and
        its query is read only for a JWT, whose claims the result has. If permissions match on
        paths, an ambiguous path is denied, and so is one whose segments are changed by
        normalization, because the framework routes by the raw path. Ambiguous headers are denied
        likewise, and so are those that permissions match on but :meth:`filter_headers` drops. An
        allowed request counts against the service's rate limits.

        A request that is not allowed should be answered with the ``status`` of the result.

        Raises:
            Unwelcome: it is not a mesh stream.
        """
        source, state = _peer(stream).service, self._state
        try:
            sent = paths.read(path, method=method, lenient=True)
        except paths.BadTarget as error:
            return Admission(allowed=False, reason=str(error))
        given = without_identity(tuple(headers.items()))  # a multidict yields every value
        result = normalize(self._normalization(), method, given, sent)
        if isinstance(result, Rejection):
            reason, location = result
            status = 307 if location else 400
            return Admission(allowed=False, reason=reason, status=status, location=location)
        filtered, target = result
        rbac, rewritten = state.rbac, target.as_written != sent.as_written
        if (target.ambiguous or target.moved or rewritten) and rbac.matches_on_path(source):
            return Admission(allowed=False, reason=AMBIGUOUS)
        dropped = {name.lower().replace("_", "-") for name, _ in set(given) - set(filtered)}
        inspection, clock = rbac.inspection(source), state.runtime.clock
        if not dropped.isdisjoint(inspection.fields):
            return Admission(allowed=False, reason=AMBIGUOUS_FIELD)
        hosts = [value for name, value in filtered if name.lower() == "host"]
        if sent.authority and "host" in inspection.compared and hosts != [sent.authority]:
            return Admission(allowed=False, reason=AMBIGUOUS_VALUE)
        tokens = rbac.jwt.tokens(target.text, filtered, now=clock.wall()) if rbac.jwt else None
        seen = tokens.inspected(filtered, inspection.fields) if tokens else filtered
        if why := inspection.refusal(seen):
            return Admission(allowed=False, reason=why)
        request = Request(method=method, path=target.text, headers=seen)
        admission = rbac.permit(source, request, tokens)
        self._note(source, admission, HTTP, request)
        if admission.allowed and (why := state.limiter.refusal(request, clock.now())):
            return Admission(allowed=False, reason=why, verdict=admission.verdict, status=429)
        return admission

    def kept_headers(self, headers: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
        """The headers of a request that the application may see.

        A caller's ``x-forwarded-client-cert`` is dropped, and what the ``mesh`` entry drops.
        """
        return filter_headers(self._normalization(), without_identity(tuple(headers.items())))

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

    def _normalization(self) -> RequestNormalization | None:
        return self._state.snapshot.mesh.http.incoming.request_normalization

    def _admission(self, source: str, *, requests: bool) -> Admission:
        rbac = self._state.rbac
        return rbac.admit_http(source) if requests else rbac.admit(source)

    def _reauthorize(self) -> None:
        """Revoke connections that are no longer allowed; a stale policy revokes none."""
        if self._state.rbac.policy.closed:
            return
        for stream, requests in list(self._authorized.items()):
            source = _peer(stream).service
            admission = self._admission(source, requests=requests)
            if not admission.allowed:
                log.info("connection revoked", source=source, reason=admission.reason)
                del self._authorized[stream]
                stream.revoke(admission.reason)

    def _note(
        self, source: str, admission: Admission, protocol: str, request: Request | None = None
    ) -> None:
        self.flows.note(
            source,
            self._state.service,
            now=int(self._state.runtime.clock.wall()),
            allowed=admission.allowed,
            rule=admission.reason,
            protocol=protocol,
            method=request.method if request else "",
            path=request.path.partition("?")[0] if request else "",
        )


def _peer(stream: object) -> ServiceIdentity:
    peer = authorized(stream).peer
    if peer is None:
        raise Unwelcome("the peer is not authenticated yet")
    return peer
