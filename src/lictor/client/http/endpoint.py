"""The address of an agent, and connections to it: plain, TLS or a Unix socket."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from lictor.client.errors import BadConnectionSettings
from lictor.runtime.os_text import os_reason

from .credentials import Credentials
from .messages import request_head
from .settings import ConnectionSettings

if TYPE_CHECKING:
    import ssl

    from .proxy import HTTPProxy

PLAIN_PORT: Final = 80
TLS_PORT: Final = 443
MAX_PROXY_HEAD: Final = 64 * 1024
NOMAD_SOCKET: Final = "alloc/tmp/consul_http.sock"
"""Nomad relays it to the agent's port, which may need TLS. Other sockets ignore ``ssl``."""


class DialFailed(OSError):
    """The connection failed."""


class Endpoint:
    """An agent's endpoint: where to connect, and how errors name it.

    ``url`` is scheme and host as Go prints them. With ``path`` it is a Unix socket.
    """

    def __init__(self, scheme: str, host: str, port: int, *, url: str, path: str = "") -> None:
        self.scheme = scheme
        self.host = host
        self.port = port
        self.url = url
        self.path = path
        self.tls: Credentials | None = None
        """The source of the TLS context; ``None`` for a plain connection."""
        self.server_name = host
        self.proxy: HTTPProxy | None = None

    @property
    def context(self) -> ssl.SSLContext | None:
        """The TLS context for a new connection, from the files as they are now."""
        return None if self.tls is None else self.tls.tls_context()

    def request_target(self, target: str) -> str:
        """The request target: in absolute form for a plain HTTP proxy, else unchanged."""
        return f"{self.url}{target}" if self.proxy and self.tls is None else target

    @property
    def proxy_headers(self) -> dict[str, str]:
        """Request headers for the HTTP proxy; none when the request is tunneled."""
        if self.proxy is None or self.tls is not None or not self.proxy.authorization:
            return {}
        return {"Proxy-Authorization": self.proxy.authorization}

    @property
    def host_header(self) -> str:
        """The value of the ``Host`` header."""
        return "localhost" if self.path else self.url.partition("://")[2]

    def dial(self, timeout: float) -> socket.socket:
        """Connect. Raises DialFailed if the connection or the TLS handshake fails."""
        if self.path:
            plain = self._dial_unix(timeout)
        elif self.proxy is not None:
            plain = self._dial_proxy(self.proxy, timeout)
        else:
            plain = _dial_tcp(self.host, self.port, timeout)
        if (context := self.context) is None:
            return plain
        from .tls import handshake_message

        try:
            return context.wrap_socket(plain, server_hostname=self.server_name)
        except OSError as error:
            plain.close()
            raise DialFailed(handshake_message(error)) from error

    def _dial_unix(self, timeout: float) -> socket.socket:
        connected = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connected.settimeout(timeout)
        try:
            connected.connect(self.path)
        except OSError as error:
            connected.close()
            raise DialFailed(f"cannot connect to {self.path}: {os_reason(error)}") from error
        return connected

    def _dial_proxy(self, proxy: HTTPProxy, timeout: float) -> socket.socket:
        """Connect to ``proxy``, and for TLS open a tunnel through it to the agent."""
        try:
            connected = _dial_tcp(proxy.host, proxy.port, timeout)
        except DialFailed as error:
            raise DialFailed(f"the HTTP proxy is unreachable: {error}") from error
        if self.tls is None:
            return connected
        try:
            _open_tunnel(connected, self.url.partition("://")[2], proxy)
        except OSError:
            connected.close()
            raise
        return connected


def _dial_tcp(target: str, port: int, timeout: float) -> socket.socket:
    try:
        name = target or "localhost"  # as bytes, it needs no IDNA codec, which is slow to import
        found = socket.getaddrinfo(
            name.encode() if name.isascii() else name, port, type=socket.SOCK_STREAM
        )
    except (socket.gaierror, UnicodeError) as error:
        raise DialFailed(f"cannot resolve the host name {target}") from error
    # IPv4 first: the error names the first address, and an agent's own default is IPv4
    found.sort(key=lambda one: one[0] != socket.AF_INET)
    failure: DialFailed | None = None
    for family, kind, protocol, _, address in found:
        connected = socket.socket(family, kind, protocol)
        connected.settimeout(timeout)
        try:
            connected.connect(address)
        except OSError as error:
            connected.close()
            host = f"[{address[0]}]" if family == socket.AF_INET6 else str(address[0])
            reason = "timed out" if isinstance(error, TimeoutError) else os_reason(error)
            failure = failure or DialFailed(f"cannot connect to {host}:{port}: {reason}")
        else:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connected
    raise failure or DialFailed(f"cannot resolve the host name {target}")


def _open_tunnel(connected: socket.socket, authority: str, proxy: HTTPProxy) -> None:
    """Open a CONNECT tunnel through ``proxy``. Raises OSError."""
    credentials = {"Proxy-Authorization": proxy.authorization} if proxy.authorization else {}
    connected.sendall(request_head("CONNECT", authority, {"Host": authority} | credentials))
    head = b""
    while not head.endswith(b"\r\n\r\n"):  # byte by byte: what follows is from the agent
        byte = connected.recv(1)
        if not byte or len(head) > MAX_PROXY_HEAD:
            raise DialFailed("the HTTP proxy did not finish its answer to CONNECT")
        head += byte
    _, _, status = head.partition(b"\r\n")[0].decode("latin-1").partition(" ")
    if status.partition(" ")[0] != "200":
        raise DialFailed(f"the HTTP proxy refused the tunnel: {status}")


def endpoint_from(settings: ConnectionSettings, credentials: Credentials | None = None) -> Endpoint:
    """The endpoint that ``settings`` name.

    Raises:
        BadConnectionSettings: the scheme is unknown, or a certificate cannot be read.
    """
    scheme, separator, rest = settings.address.partition("://")
    if not separator:
        scheme, rest = "http", settings.address
    if scheme == "unix":
        scheme = "https" if settings.ssl and rest.endswith(NOMAD_SOCKET) else "http"
        url = f"{scheme}://{quote(rest, safe='')}"
        endpoint = Endpoint(scheme, "localhost", PLAIN_PORT, url=url, path=rest)
        if scheme == "https":
            endpoint.tls = credentials or Credentials(settings)
            endpoint.tls.tls_context()
            endpoint.server_name = settings.server_name or endpoint.host
        return endpoint
    if scheme not in {"http", "https"}:
        raise BadConnectionSettings(
            f"the agent's address starts with {scheme}://; use http://, https:// or unix://"
        )
    if settings.ssl:
        scheme = "https"
    authority = rest.rstrip("/")
    if "@" in authority:  # before any message that quotes the address
        raise BadConnectionSettings(
            "the agent's address has a user name or a password; put them in CONSUL_HTTP_AUTH"
        )
    if any(each <= " " or each == "\x7f" for each in authority):
        raise BadConnectionSettings(
            f'the agent\'s address "{scheme}://{authority}" has a space or a control character'
        )
    host, port = _split(authority, TLS_PORT if scheme == "https" else PLAIN_PORT)
    endpoint = Endpoint(scheme, host, port, url=f"{scheme}://{authority}")
    # A bad certificate file is an error even for plain HTTP.
    if scheme == "https" or settings.ca_file or settings.client_cert or settings.client_key:
        credentials = credentials or Credentials(settings)
        credentials.tls_context()
        endpoint.tls = credentials if scheme == "https" else None
    endpoint.server_name = settings.server_name or host
    if f"{scheme}_proxy" in map(str.lower, os.environ):  # most commands need not load it
        from .proxy import proxy_for

        endpoint.proxy = proxy_for(scheme, host, port, os.environ)
    return endpoint


def _split(authority: str, default_port: int) -> tuple[str, int]:
    host, colon, port = authority.rpartition(":")
    if not colon or authority.endswith("]"):
        return authority.strip("[]"), default_port
    if not port.isdecimal() or int(port) > 65535:
        raise BadConnectionSettings(
            f'the agent\'s address "{authority}" needs a port number up to 65535'
        )
    return host.strip("[]"), int(port)
