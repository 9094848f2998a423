"""The request of a watch's HTTP handler, and the redirects that it follows.

Source: RFC 9110, 15.4; the requests of Consul 1.8.7, as observed.
"""

from __future__ import annotations

import http.client
import os
import socket
import ssl
import string
import threading
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import quote, urljoin

from lictor.client.errors import BadConnectionSettings
from lictor.client.http.proxy import proxy_for
from lictor.runtime.probe.request import (
    FRAMING,
    REDIRECTS,
    REPEATING,
    Headers,
    Location,
    NoResponse,
    encode,
    parse_url,
)
from lictor.runtime.watchdog import now

MAX_REDIRECTS: Final = 10


class NotDelivered(Exception):
    """The request got no final response. The message holds no secret."""


@dataclass(frozen=True)
class Request:
    """One request of a handler."""

    method: str
    url: str
    configured: Headers
    """The operator's headers. Any of them may be a credential."""
    headers: Headers = ()
    """The headers that every server may see."""
    body: bytes | None = None


def _location_of(url: str) -> Location:
    try:
        return parse_url(url)
    except NoResponse as error:
        raise NotDelivered(str(error)) from error


def redirected(request: Request, status: int, location: str) -> Request:
    """The request that follows a redirect. Only the same server gets the configured headers.

    Raises:
        NotDelivered: ``location`` is invalid, or leads from HTTPS to HTTP.
    """
    try:
        url = urljoin(request.url, location)
        old, new = parse_url(request.url), parse_url(url)
    except (ValueError, NoResponse) as error:
        raise NotDelivered("a redirect has no valid http:// or https:// URL") from error
    if (old.scheme, new.scheme) == ("https", "http"):
        raise NotDelivered("refused a redirect from HTTPS to HTTP")  # the body may hold secrets
    is_upgrade = (old.origin, new.origin) == (("http", old.host, 80), ("https", old.host, 443))
    configured = request.configured if old.origin == new.origin or is_upgrade else ()
    request = replace(request, url=url, configured=configured)
    if status in REPEATING:
        return request
    return replace(request, method="HEAD" if request.method == "HEAD" else "GET", body=None)


def header_lines(request: Request) -> Headers:
    """The headers to send, with the URL's credentials. A configured one replaces its default."""
    location = _location_of(request.url)
    defaults = {"Host": location.authority, "User-Agent": "lictor-agent"}
    if location.authorization:
        defaults["Authorization"] = location.authorization
    defaults |= dict(request.headers)
    named = {name.lower() for name, _ in request.configured}
    return (
        *((name, value) for name, value in defaults.items() if name.lower() not in named),
        *([] if request.body is None else [("Content-Length", str(len(request.body)))]),
        *((name, value) for name, value in request.configured if name.lower() not in FRAMING),
        ("Connection", "close"),
    )


def deliver(
    request: Request, *, timeout: float, tls: ssl.SSLContext, keep: int
) -> tuple[int, bytes]:
    """Send ``request``; return the final status and the first ``keep`` bytes of its body.

    ``timeout`` is in seconds, for all requests together. Raises NotDelivered.
    """
    until = now() + timeout
    for _ in range(MAX_REDIRECTS + 1):
        try:
            status, location, body = _exchange(request, until, tls, keep)
        except (OSError, ValueError, http.client.HTTPException, BadConnectionSettings) as error:
            raise NotDelivered("timed out" if now() >= until else _reason(error)) from error
        if status not in REDIRECTS or not location:
            return status, body
        request = redirected(request, status, location)
    raise NotDelivered(f"more than {MAX_REDIRECTS} redirects")


def _reason(error: Exception) -> str:
    """The errors of ``http.client`` quote the request or the response, so only their kind shows."""
    is_safe = isinstance(error, OSError | BadConnectionSettings)
    return str(error) if is_safe else f"invalid HTTP ({type(error).__name__})"


def _exchange(
    request: Request, until: float, tls: ssl.SSLContext, keep: int
) -> tuple[int, str, bytes]:
    location, headers = _location_of(request.url), header_lines(request)
    target = quote(encode(location.target), safe=string.punctuation)  # http.client needs ASCII
    proxy = proxy_for(*location.origin, os.environ)
    host, port = (proxy.host, proxy.port) if proxy else (location.host, location.port)
    login = {"Proxy-Authorization": proxy.authorization} if proxy and proxy.authorization else {}
    connection: http.client.HTTPConnection
    if location.scheme == "https":
        connection = http.client.HTTPSConnection(host, port, timeout=until - now(), context=tls)
        if proxy:
            connection.set_tunnel(location.host, location.port, login)
    else:
        connection = http.client.HTTPConnection(host, port, timeout=until - now())
        if proxy:
            target = f"http://{location.authority}{target}"
            headers += tuple(login.items())
    with closing(connection):
        connection.connect()
        # The socket's timeout bounds each read, and would let a server that drips hold the watch.
        deadline = threading.Timer(until - now(), _interrupt, [connection.sock])
        deadline.daemon = True
        deadline.start()
        try:
            connection.putrequest(request.method, target, skip_host=True, skip_accept_encoding=True)
            for name, value in headers:
                connection.putheader(name, value.encode())
            connection.endheaders(request.body)
            with connection.getresponse() as response:
                if now() >= until:  # the interruption looks like the end of the headers
                    raise TimeoutError
                # http.client decodes headers as Latin-1; this escapes the bytes that were sent
                raw = response.getheader("Location", "").encode("latin-1")
                reference = quote(raw, safe=string.punctuation)
                body = b"" if response.status in REDIRECTS else response.read(keep)
                return response.status, reference, body
        finally:
            deadline.cancel()


def _interrupt(connected: socket.socket) -> None:
    with suppress(OSError):  # the exchange has ended meanwhile
        socket.socket.shutdown(connected, socket.SHUT_RDWR)  # SSLSocket's would drop its TLS state
