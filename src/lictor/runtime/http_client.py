"""One outgoing HTTP request, bounded in time and in the size of its response.

aiohttp is loaded at the first request. The environment's proxy settings are not used.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Literal
from urllib.parse import urlsplit

from .imports import preload

if TYPE_CHECKING:
    import aiohttp

MAX_REDIRECTS: Final = 10
CONNECTOR_OPTIONS: Final[ContextVar[Mapping[str, Any]]] = ContextVar("connector options")
"""Arguments of aiohttp's connector, for a task whose requests must use another network."""


class RequestFailed(OSError):
    """There is no usable response. The text may hold the URL; ``__cause__`` has aiohttp's error."""


class ResponseTooLarge(RequestFailed):
    """The body exceeds its limit."""


@asynccontextmanager
async def open_response(
    method: str,
    url: str,
    *,
    timeout: float,
    tls: ssl.SSLContext | None,
    redirects: Literal["none", "no downgrade"] = "none",
    headers: Iterable[tuple[str, str]] = (),
    json: object = None,
    data: bytes | None = None,
    server_name: str = "",
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Send a request on a connection of its own, and yield the response with its body unread.

    Args:
        method: the HTTP method.
        url: an ``http`` or ``https`` URL.
        timeout: seconds for everything, redirects and the body included.
        tls: ``None`` verifies with aiohttp's defaults.
        redirects: which to follow; a downgrade leads from HTTPS to HTTP.
        headers: names and values; a name may repeat.
        json: a body to encode as JSON.
        data: a body to send as it is, without a default ``Content-Type``.
        server_name: the name to verify, if it is not the URL's host.

    Raises:
        RequestFailed: also for an ``OSError`` or ``ValueError`` in the block that reads the body.
    """
    await preload("aiohttp")
    import aiohttp

    trace = aiohttp.TraceConfig()
    trace.on_request_redirect.append(_refuse_downgrade)
    try:
        async with (
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(ssl=tls or True, **CONNECTOR_OPTIONS.get({})),
                timeout=aiohttp.ClientTimeout(total=timeout),
                auto_decompress=False,  # so that a limit on the body bounds the memory
                trace_configs=[trace] if redirects == "no downgrade" else None,
            ) as session,
            session.request(
                method,
                url,
                headers=[("Accept-Encoding", "identity"), *headers],
                json=json,
                data=data or None,
                skip_auto_headers=None if data is None else ("Content-Type",),
                allow_redirects=redirects != "none",
                max_redirects=MAX_REDIRECTS,
                server_hostname=server_name or None,
            ) as response,
        ):
            yield response
    except RequestFailed:
        raise
    except aiohttp.TooManyRedirects as error:
        raise RequestFailed(f"more than {MAX_REDIRECTS} redirects") from error
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise RequestFailed(str(error) or "timed out") from error


async def read_body(response: aiohttp.ClientResponse, max_bytes: int) -> bytes:
    """The whole body; raises ResponseTooLarge as soon as it exceeds ``max_bytes``."""
    body = await read_prefix(response, max_bytes + 1)
    if len(body) > max_bytes:
        raise ResponseTooLarge(f"the response is larger than {max_bytes} bytes")
    return body


async def read_prefix(response: aiohttp.ClientResponse, max_bytes: int) -> bytes:
    """The first ``max_bytes`` of the body; the rest is not awaited."""
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) >= max_bytes:
            break
    del body[max_bytes:]
    return bytes(body)


async def _refuse_downgrade(
    _session: aiohttp.ClientSession, _context: object, redirect: aiohttp.TraceRequestRedirectParams
) -> None:
    headers = redirect.response.headers
    location = headers.get("Location") or headers.get("URI") or ""  # aiohttp follows either
    if redirect.url.scheme == "https" and urlsplit(location).scheme not in {"", "https"}:
        redirect.response.close()
        raise RequestFailed("refused a redirect from HTTPS to HTTP")
