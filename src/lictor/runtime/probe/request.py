"""The request of a check: where it goes, what it says, and what a redirect makes of it. Pure.

Source: the requests of Consul 1.8.7, as observed.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable
from http import HTTPStatus
from math import inf
from ssl import SSLContext
from typing import Final, NamedTuple
from urllib.parse import quote, unquote, unquote_to_bytes, urljoin, urlsplit

from msgspec import Struct
from msgspec.structs import replace

type Headers = tuple[tuple[str, str], ...]

MAX_BODY_BYTES: Final = 4 * 1024 * 1024

_PORTS: Final = {"http": 80, "https": 443}
_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_CONTROL_OR_SPACE: Final = re.compile(r"[\x00-\x20\x7f]")
_ESCAPED_PATH: Final = re.compile(r"(?:[\w!$&'()*+,;=:@\[\]/.~-]|%[0-9A-Fa-f]{2})*+", re.ASCII)
FRAMING: Final = frozenset({"content-length", "transfer-encoding", "trailer"})
"""Headers that describe the body as it is sent, so a definition cannot set them."""
_CREDENTIALS: Final = frozenset(
    {"authorization", "proxy-authorization", "www-authenticate", "cookie", "cookie2"}
)
_METHODS_WITH_BODY: Final = frozenset({"POST", "PUT", "PATCH"})
REPEATING: Final = frozenset({HTTPStatus.TEMPORARY_REDIRECT, HTTPStatus.PERMANENT_REDIRECT})
"""The redirects that keep the method and the body."""
REDIRECTS: Final = REPEATING | {
    HTTPStatus.MOVED_PERMANENTLY,
    HTTPStatus.FOUND,
    HTTPStatus.SEE_OTHER,
}


class NoResponse(OSError):
    """A request got no status. The message names the cause, and holds no credential."""


class Request(Struct, frozen=True, kw_only=True):
    """A request as its author wrote it, and how much of the response to wait for."""

    url: str
    timeout: float
    """Seconds for the whole exchange, with its redirects."""
    tls: Callable[[tuple[str, ...]], SSLContext]
    """Returns the context that offers the given ALPN protocols."""
    method: str = "GET"
    headers: Headers = ()
    body: bytes = b""
    server_name: str = ""
    """The name to verify, if it is not the URL's host."""
    follows_redirects: bool = False
    body_timeout: float = inf
    """Seconds to wait for the response's body after its headers, within ``timeout``."""
    max_body_bytes: int = MAX_BODY_BYTES
    """How much of the response's body to read."""
    keep_bytes: int = MAX_BODY_BYTES
    """How much to retain, from the end of what was read."""


class Location(NamedTuple):
    """The parts of a URL."""

    scheme: str
    host: str
    port: int
    authority: str
    """The value of ``Host``."""
    target: str
    """The path and the query, for the request line."""
    authorization: str
    """The value of ``Authorization`` for the URL's user and password; empty without them."""

    @property
    def origin(self) -> tuple[str, str, int]:
        """The scheme, host and port."""
        return self.scheme, self.host, self.port


def parse_url(url: str) -> Location:
    """Split ``url``, and escape only what a request line cannot hold. Raises NoResponse."""
    try:
        parts = urlsplit(url)
        if parts.scheme not in _PORTS or not parts.netloc:
            raise NoResponse("the URL must begin with http:// or https://, and a host")
        user, has_user, authority = parts.netloc.rpartition("@")
        if _CONTROL_OR_SPACE.search(authority):
            raise NoResponse("the host name has a space")
        host, port = unquote(parts.hostname or "localhost"), parts.port
        authority = _host_header(authority)
    except ValueError as error:
        raise NoResponse("the URL is not valid; check its host and port") from error
    target = parts.path or "/"
    if not _ESCAPED_PATH.fullmatch(target):
        target = quote(unquote_to_bytes(encode(target)), safe="/$&+,:;=@")
    if "?" in url.partition("#")[0]:
        target += "?" + _CONTROL_OR_SPACE.sub(lambda found: quote(found[0]), parts.query)
    credentials = unquote_to_bytes(encode(user if ":" in user else f"{user}:"))
    return Location(
        parts.scheme,
        host,
        _PORTS[parts.scheme] if port is None else port,
        authority,
        target,
        f"Basic {b64encode(credentials).decode()}" if has_user else "",
    )


def _host_header(authority: str) -> str:
    """``authority`` in ASCII, without an IPv6 zone or an empty port. Raises ValueError."""
    if authority.startswith("["):
        return re.sub(r"%[^\]]*", "", authority).removesuffix(":")
    name, _, port = authority.partition(":")
    name = (name or "localhost") if name.isascii() else name.encode("idna").decode()
    return f"{name}:{port}" if port else name


def encode(text: str) -> bytes:
    """``text`` in UTF-8, with the bytes that were not UTF-8 restored."""
    return text.encode(errors="surrogateescape")


def all_headers(request: Request, location: Location) -> list[tuple[str, str]]:
    """The headers, ``Host`` first. A written header wins over the URL. Raises NoResponse."""
    if not _TOKEN.fullmatch(request.method):
        raise NoResponse(f'Method "{request.method}" is not an HTTP method')
    headers, authorization = [("Host", location.authority)], location.authorization
    for name, value in request.headers:
        if not _TOKEN.fullmatch(name) or _CONTROL.search(value):
            raise NoResponse(f"the header {name!r} has a character that HTTP does not allow")
        lower_name = name.lower()
        if lower_name == "host":
            headers[0] = ("Host", value.strip(" \t") or location.authority)
        elif lower_name not in FRAMING:
            headers.append((name, value.strip(" \t")))
        if lower_name == "authorization" and value:
            authorization = ""
    if authorization:
        headers.append(("Authorization", authorization))
    if request.body or request.method in _METHODS_WITH_BODY:
        headers.append(("Content-Length", str(len(request.body))))
    return headers


def redirected(request: Request, status: int, reference: str) -> Request:
    """The request that follows a redirect to ``reference``. Raises NoResponse.

    Credentials stay with the scheme, host and port for which they were written.
    """
    location = parse_url(request.url)
    origin = urlsplit(request.url)._replace(path="", query="", fragment="").geturl()
    try:
        url = urljoin(origin + location.target, reference)
        is_same_origin = parse_url(url).origin == location.origin
        dropped = {"host"} if urlsplit(reference).scheme else set()
    except (ValueError, NoResponse) as error:
        raise NoResponse("redirected to a URL that is not valid") from error
    if not is_same_origin:
        dropped |= _CREDENTIALS
    headers = tuple(header for header in request.headers if header[0].lower() not in dropped)
    if status in REPEATING:
        return replace(request, url=url, headers=headers)
    method = "HEAD" if request.method == "HEAD" else "GET"
    return replace(request, url=url, headers=headers, method=method, body=b"")
