"""The HTTP client of auth methods: JSON documents of identity providers and Kubernetes."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final, Protocol
from urllib.parse import urlsplit

import msgspec

from lictor.registry.errors import Refused
from lictor.runtime.imports import preload
from lictor.runtime.tls_context import HTTP1, client_context

if TYPE_CHECKING:
    import aiohttp

TIMEOUT: Final = 10.0
"""Seconds for one document, redirects included."""

MAX_BYTES: Final = 1024 * 1024
"""Size limit of one document."""

MAX_REDIRECTS: Final = 10

_USERINFO: Final = re.compile(r"(?<=://)[^/\s]*@")


class HTTPClient(Protocol):
    """Fetches JSON documents for the leader."""

    async def ask(self, url: str, *, ca_cert: str, token: str = "", body: Any = None) -> Any:
        """GET the document at ``url``, or POST ``body`` and return the response's.

        ``ca_cert`` holds the trusted CAs as PEM; the system's are used where it is empty.
        Redirects are followed only without ``token`` and ``body``, and never from HTTPS to HTTP.

        Raises:
            Refused: there is no such document, or not within the limits of time and size.
        """


class RealHTTPClient:
    """An :class:`HTTPClient` over aiohttp, with a connection for each request."""

    def __init__(self, timeout: float | None = None) -> None:
        self._timeout = timeout

    async def ask(self, url: str, *, ca_cert: str, token: str = "", body: Any = None) -> Any:
        """See :class:`HTTPClient`."""
        await preload("aiohttp")
        import aiohttp

        method = "GET" if body is None else "POST"
        try:
            timeout = self._timeout or TIMEOUT
            return msgspec.json.decode(await _fetch(method, url, ca_cert, token, body, timeout))
        except aiohttp.TooManyRedirects:
            why = f"stopped after {MAX_REDIRECTS} redirects"
        except RecursionError:
            why = "the response is nested too deeply"
        except (aiohttp.ClientError, OSError, ValueError, msgspec.DecodeError) as error:
            why = str(error) or "timed out"
        # an unauthenticated caller reads this; a status line need not be valid UTF-8
        message = _USERINFO.sub("", f'{method.title()} "{url}": {why}'[:4096])
        raise Refused(message.encode(errors="replace").decode())


async def _fetch(
    method: str, url: str, ca_cert: str, token: str, body: Any, timeout: float
) -> bytearray:
    import aiohttp

    headers = {"Accept-Encoding": "identity"}  # so that MAX_BYTES bounds the memory
    if token:
        headers["Authorization"] = f"Bearer {token}"
    redirects = aiohttp.TraceConfig()
    redirects.on_request_redirect.append(_refuse_downgrade)
    async with (
        aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=client_context(ca_pem=ca_cert, protocols=HTTP1)),
            timeout=aiohttp.ClientTimeout(total=timeout),
            auto_decompress=False,
            trace_configs=[redirects],
        ) as session,
        session.request(
            method,
            url,
            json=body,
            headers=headers,
            allow_redirects=not token and body is None,
            max_redirects=MAX_REDIRECTS,
        ) as response,
    ):
        if not 200 <= response.status < 300:
            raise ValueError(f"{response.status} {response.reason}")
        content = bytearray()
        async for piece in response.content.iter_any():
            content += piece
            if len(content) > MAX_BYTES:
                raise ValueError(f"the response is larger than {MAX_BYTES} bytes")
        return content


async def _refuse_downgrade(
    _session: aiohttp.ClientSession, _context: object, redirect: aiohttp.TraceRequestRedirectParams
) -> None:
    headers = redirect.response.headers
    location = headers.get("Location") or headers.get("URI") or ""  # aiohttp follows either
    if redirect.url.scheme == "https" and urlsplit(location).scheme not in {"", "https"}:
        redirect.response.close()
        raise ValueError("refused a redirect from HTTPS to HTTP")
