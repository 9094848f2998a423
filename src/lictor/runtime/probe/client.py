"""Sends the request of a check, on a connection of its own."""

from __future__ import annotations

import asyncio
import ssl
from functools import lru_cache
from typing import Final, override

from lictor.runtime.imports import preload
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tls_context import HTTP1, new_context

from .http1 import Http1Exchange
from .request import REDIRECTS, Location, NoResponse, Request, parse_url, redirected
from .response import MAX_HEAD_BYTES, Exchange, Response

MAX_REQUESTS: Final = 10
"""Limit on the requests of one check, which redirects lead to."""
BRIEF_BODY_TIMEOUT: Final = 0.25
"""Seconds to wait for a body that nobody needs. To hang up at once makes programs log errors."""
PROTOCOLS: Final = ("h2", *HTTP1)

_CIPHERS: Final = "@SECLEVEL=1:ECDHE+AESGCM:ECDHE+CHACHA20:ECDHE+AES:DHE+AES:kRSA+AES:!aDSS:!PSK"
"""Python's cipher suites, and after them the older ones that Consul's checks offer."""
WITHOUT_TLS: Final = "TLS: the server answered without TLS"
_CLOSED: Final = "the server closed the connection"


class TimedOut(NoResponse):
    """The server accepted the connection, and sent no status in time."""


class NotConnected(NoResponse):
    """The lookup of the host, the connection or its TLS handshake failed with ``error``."""

    def __init__(self, host: str, port: int, error: OSError) -> None:
        super().__init__(f"cannot connect to {host} at port {port}")
        self.host, self.port, self.error = host, port, error


class TooManyRedirects(NoResponse):
    """The redirects did not end. ``reference``, the last one, may hold a credential."""

    def __init__(self, reference: str) -> None:
        super().__init__(f"{MAX_REQUESTS} redirects in a row")
        self.reference = reference


@lru_cache
def probe_context(*, verify: bool, protocols: tuple[str, ...] = ()) -> ssl.SSLContext:
    """A context that trusts the system's CAs, and accepts old servers. Shared: never change it."""
    context = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=verify, protocols=protocols)
    context.set_ciphers(_CIPHERS)
    context.options |= ssl.OP_LEGACY_SERVER_CONNECT | ssl.OP_NO_RENEGOTIATION
    if verify:
        context.load_default_certs()
    return context


class _Connection(asyncio.Protocol):
    """Carries one exchange."""

    def __init__(self) -> None:
        self.progressed = asyncio.Event()
        """Set when the status has arrived, and when nothing more will."""
        self.failure: NoResponse | None = None
        self._exchange: Exchange | None = None
        self._transport: asyncio.Transport | None = None
        self.early_data = b""
        """What the server has sent before the request."""

    def begin(self, transport: asyncio.Transport, exchange: Exchange) -> None:
        """Send the request. A server may have answered before it."""
        self._transport, self._exchange = transport, exchange
        self._send()
        if self.early_data:
            self.data_received(self.early_data)

    @override
    def data_received(self, data: bytes) -> None:
        exchange = self._exchange
        if exchange is None:
            if len(self.early_data) < MAX_HEAD_BYTES:
                self.early_data += data
            return
        if exchange.is_done:
            return
        had_response = exchange.response is not None
        try:
            exchange.feed(data)
        except NoResponse as failure:
            self.failure, exchange.is_done = failure, True
        if not exchange.is_done:
            self._send()
        if exchange.is_done or (exchange.response is not None and not had_response):
            self.progressed.set()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self.failure is None:
            # with TLS 1.3, a server refuses a client's certificate after the handshake
            reason = exc.reason if isinstance(exc, ssl.SSLError) else None
            self.failure = NoResponse(
                f"TLS: {reason.lower().replace('_', ' ')}" if reason else _CLOSED
            )
        self.progressed.set()

    def _send(self) -> None:
        if self._transport and self._exchange and not self._transport.is_closing():
            self._transport.write(self._exchange.data_to_send())


async def fetch(runtime: Runtime, request: Request) -> Response:
    """The final response. Once a status has arrived, trouble only shortens the body.

    Raises:
        NoResponse: no status came. The subclasses in this module say more.
    """
    deadline = runtime.clock.now() + request.timeout
    reference = ""
    for _ in range(MAX_REQUESTS):
        response = await _send(runtime, request, deadline)
        if not _is_followed(request, response):
            return response
        reference = response.location
        request = redirected(request, response.status, reference)
    raise TooManyRedirects(reference)


def _is_followed(request: Request, response: Response) -> bool:
    return request.follows_redirects and response.status in REDIRECTS and bool(response.location)


async def _send(runtime: Runtime, request: Request, deadline: float) -> Response:
    clock, location = runtime.clock, parse_url(request.url)
    exchange: Exchange = Http1Exchange(request, location)
    transport, connection = await _connect(runtime, location, deadline)
    try:
        if location.scheme == "https":
            try:
                async with clock.timeout(deadline - clock.now()):
                    transport = await _secure(transport, connection, request, location)
            except TimeoutError as error:
                raise TimedOut("timed out waiting for the TLS handshake") from error
            if transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2":
                await preload(f"{__package__}.http2")
                from .http2 import Http2Exchange

                exchange = Http2Exchange(request, location)
        connection.begin(transport, exchange)
        await clock.wait(connection.progressed, until=deadline)
        response = exchange.response
        if response is None:
            raise connection.failure or TimedOut("timed out waiting for the response")
        if not exchange.is_done and connection.failure is None:
            body_timeout = request.body_timeout
            if _is_followed(request, response):
                body_timeout = BRIEF_BODY_TIMEOUT
            connection.progressed.clear()
            await clock.wait(connection.progressed, until=min(deadline, clock.now() + body_timeout))
        return response
    finally:
        transport.close()  # with TLS, this sends the closing alert
        transport.abort()


async def _connect(
    runtime: Runtime, location: Location, deadline: float
) -> tuple[asyncio.Transport, _Connection]:
    """Try the host's addresses in order. A silent one leaves half of the time to the others."""
    clock, network, host, port = runtime.clock, runtime.network, location.host, location.port
    try:
        addresses = [host]
        if ":" not in host and not host.replace(".", "").isdigit():
            async with clock.timeout(deadline - clock.now()):
                addresses = [*await runtime.resolve(host)]
        for address in addresses[:-1]:
            try:
                timeout = (deadline - clock.now()) / 2
                return await network.connect_stream(_Connection, address, port, timeout=timeout)
            except OSError:
                continue  # the last address reports the failure
        timeout = deadline - clock.now()
        return await network.connect_stream(_Connection, addresses[-1], port, timeout=timeout)
    except OSError as error:
        raise NotConnected(host, port, error) from error


async def _secure(
    transport: asyncio.Transport, connection: _Connection, request: Request, location: Location
) -> asyncio.Transport:
    if connection.early_data:  # it must not pass for a part of the protected response
        raise NoResponse(WITHOUT_TLS)
    if transport.is_closing():
        raise NoResponse(_CLOSED)
    try:
        secured = await asyncio.get_running_loop().start_tls(
            transport,
            connection,
            request.tls(PROTOCOLS),
            server_hostname=request.server_name or location.host,
        )
    except ssl.SSLError as error:
        raise NotConnected(location.host, location.port, error) from error
    except ConnectionError as error:
        raise NoResponse(_CLOSED) from error
    except (OSError, ValueError) as error:  # from the TLS settings or the server name
        raise NoResponse(f"TLS: {error}") from error
    if secured is None or secured.get_extra_info("ssl_object") is None:
        raise connection.failure or NoResponse(_CLOSED)
    return secured
