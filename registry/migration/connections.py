"""Keep-alive HTTP/1.1 connections to one of Consul's servers, on the runtime's network."""

from __future__ import annotations

import asyncio
import ssl
from typing import Final, NamedTuple, cast
from urllib.parse import urlsplit

from typing_extensions import override

from lictor.client.http.messages import BadResponse, Message
from lictor.registry.errors import InvalidRequest
from lictor.registry.model.migration.record import ConsulAccess
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tls import Outgoing, SecuredNetwork
from lictor.runtime.tls_context import HTTP1, add_trust_anchors, load_identity, new_context

CONNECT_TIMEOUT: Final = 3.0
MAX_IDLE: Final = 16
MAX_IDLE_TIME: Final = 30.0
MAX_RESPONSE_BYTES: Final = 2 << 30


class Response(NamedTuple):
    """A response of Consul."""

    status: int
    headers: dict[str, str]
    """By lower-case name."""
    body: bytes

    @property
    def consul_index(self) -> int:
        """The index for a blocking query; 0 without one."""
        text = self.headers.get("x-consul-index", "")
        return int(text) if text.isdecimal() else 0

    @property
    def summary(self) -> str:
        """The status and the start of the body, for an error message."""
        return f"{self.status} {self.body[:200].decode(errors='replace').strip()}"


def tls_context(access: ConsulAccess) -> ssl.SSLContext | None:
    """The context for the HTTPS addresses, if there are any. Raises ``InvalidRequest``."""
    if not any(url.startswith("https:") for url in access.addresses):
        return None
    context = new_context(ssl.PROTOCOL_TLS_CLIENT, protocols=HTTP1)
    try:
        if access.ca_pem:
            add_trust_anchors(context, access.ca_pem.encode())
        else:
            context.load_default_certs()
    except (OSError, ValueError) as error:
        raise InvalidRequest("Consul's CA file holds no certificate") from error
    try:
        if access.cert_pem or access.key_pem:
            load_identity(context, access.cert_pem, access.key_pem)
    except (OSError, ValueError) as error:
        raise InvalidRequest("the client certificate for Consul needs its own key") from error
    return context


class Connection(asyncio.Protocol):
    """One connection, with one request at a time."""

    def __init__(self) -> None:
        self.done = asyncio.Event()
        """Set when the request has a response, or has failed."""
        self.is_closed = False
        self.idle_since: float | None = None
        """``None`` until it is reused."""
        self._message: Message | None = None
        self._problem = "no response in time"

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    @override
    def data_received(self, data: bytes) -> None:
        message = self._message
        if message is None:  # as beyond Consul's limit on connections
            self.close()
            return
        try:
            message.feed(data)
        except BadResponse as error:
            self.close(str(error))
        if message.complete:
            self.done.set()
        elif message.received > MAX_RESPONSE_BYTES:
            self.close("the response is too large")

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if exc is None and not self.done.is_set():
            self.data_received(b"")
        self.close(str(exc or "the connection was closed"))

    @property
    def received_bytes(self) -> int:
        """How much of the response has arrived."""
        return 0 if self._message is None else self._message.received

    def send(self, request: bytes) -> None:
        """Send a request. Wait for ``done``, and then call :meth:`response`."""
        self._message = Message()
        self.done.clear()
        self._transport.write(request)

    def response(self) -> Response:
        """The response; raises ``OSError`` if it is not complete."""
        message = self._message
        if message is None or not message.complete:
            raise ConnectionError(self._problem)
        return Response(message.status, message.headers, bytes(message.body))

    def end_request(self) -> None:
        """Drop the response, and close the connection unless it can take another request."""
        message, self._message = self._message, None
        if message is not None:
            message.close()
            if not (message.complete and message.keep_alive):
                self.close()

    def close(self, problem: str = "the connection was closed") -> None:
        """Close it; a request in flight fails with ``problem``."""
        if not self.is_closed:
            self.is_closed, self._problem = True, problem
            self._transport.abort()
            self.done.set()


class ConnectionPool:
    """The connections to the server at ``url``."""

    def __init__(
        self, runtime: Runtime, url: str, context: ssl.SSLContext | None, server_name: str
    ) -> None:
        parts = urlsplit(url)
        is_secure = parts.scheme == "https"
        self.url = url
        self.authority = parts.netloc
        self.heard_at = runtime.clock.now()
        """When the server last responded, or was last probed."""
        self.is_suspect = False
        """Whether it has failed a probe since its last response."""
        self._host = parts.hostname or ""
        self._port = parts.port or (443 if is_secure else 80)
        tls = Outgoing(context, server_name or self._host) if context and is_secure else None
        self._network = SecuredNetwork(runtime.network, runtime.clock, lambda: tls)
        self._clock = runtime.clock
        self._idle: list[Connection] = []
        self._is_closed = False

    async def take(self) -> Connection:
        """An open connection, for :meth:`release` later. Raises ``OSError``."""
        while self._idle:
            connection = self._idle.pop()
            idle_for = self._clock.now() - (connection.idle_since or 0.0)
            if not connection.is_closed and idle_for < MAX_IDLE_TIME:
                return connection
            connection.close()
        _, connection = await self._network.connect_stream(
            Connection, self._host, self._port, timeout=CONNECT_TIMEOUT
        )
        if connection.is_closed:
            raise ConnectionError("the server closed the new connection")
        return connection

    def release(self, connection: Connection) -> None:
        """Keep ``connection`` for another request, or close it."""
        connection.end_request()
        if connection.is_closed or self._is_closed or len(self._idle) >= MAX_IDLE:
            connection.close()
        else:
            connection.idle_since = self._clock.now()
            self._idle.append(connection)

    def drop_idle(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop().close()

    def close(self) -> None:
        """Keep no more connections. Requests in flight go on."""
        self._is_closed = True
        self.drop_idle()
