"""The HTTP client of health checks, over aiohttp."""

from __future__ import annotations

import re
import ssl
from typing import Final

import aiohttp

from lictor.registry.compat.error_text import dial_failed, with_default_host
from lictor.runtime.tls_context import HTTP1

from .dial import SYSTEM_TLS, CheckTLS, tls_failed
from .http import HTTPRequest, HTTPResponse
from .result import ProbeFailed, Tail

MAX_REDIRECTS: Final = 10
CHUNK_BYTES: Final = 64 * 1024
_METHOD: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


class RealHTTP:
    """Makes each request on a connection of its own, as checks must."""

    def __init__(self, tls: CheckTLS = SYSTEM_TLS) -> None:
        self._tls = tls

    async def request(self, request: HTTPRequest) -> HTTPResponse:
        """See :class:`~.http.HTTPProber`."""
        verb = request.method[:1].upper() + request.method[1:].lower()
        asked = f'{verb} "{request.url}"'
        if not _METHOD.fullmatch(request.method):
            raise ProbeFailed(f'net/http: invalid method "{request.method}"')
        _refuse_bad_url(request.url, asked)
        try:
            return await self._request(request)
        except TimeoutError:
            raise ProbeFailed(
                f"{asked}: context deadline exceeded "
                "(Client.Timeout exceeded while awaiting headers)"
            ) from None
        except aiohttp.TooManyRedirects as error:
            place = error.history[-1].headers.get("Location", "") if error.history else ""
            raise ProbeFailed(f'{verb} "{place}": stopped after 10 redirects') from error
        except aiohttp.ClientConnectorCertificateError as error:
            raise ProbeFailed(f"{asked}: {_not_trusted(error)}") from error
        except aiohttp.ClientConnectorError as error:
            raise ProbeFailed(f"{asked}: {_not_connected(error)}") from error
        except aiohttp.ServerDisconnectedError as error:
            raise ProbeFailed(f"{asked}: EOF") from error
        except aiohttp.ClientResponseError as error:
            raise ProbeFailed(
                f"{asked}: net/http: HTTP/1.x transport connection broken: malformed HTTP response"
            ) from error
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise ProbeFailed(f"{asked}: {error}") from error

    async def _request(self, request: HTTPRequest) -> HTTPResponse:
        context = self._tls.context(verify=not request.skip_verify, protocols=HTTP1)
        connector = aiohttp.TCPConnector(force_close=True, ssl=context)
        timeout = aiohttp.ClientTimeout(total=request.timeout)
        async with (
            aiohttp.ClientSession(connector=connector, timeout=timeout) as session,
            session.request(
                request.method,
                with_default_host(request.url),
                headers=[*request.headers, ("Connection", "close")],
                data=request.body or None,
                allow_redirects=request.redirects,
                max_redirects=MAX_REDIRECTS,
                server_hostname=request.server_name or None,
                skip_auto_headers=("Content-Type",),
            ) as response,
        ):
            tail = Tail(request.keep)
            async for chunk in response.content.iter_chunked(CHUNK_BYTES):
                tail.add(chunk)
            return HTTPResponse(
                status=response.status, reason=response.reason or "", body=tail.content
            )


def _refuse_bad_url(url: str, asked: str) -> None:
    """Raise ProbeFailed, with Go's text, for a malformed URL or an unsupported scheme."""
    scheme, colon, _ = url.partition(":")
    if not colon or not scheme:
        raise ProbeFailed(f'{asked}: unsupported protocol scheme ""')
    if not (scheme[0].isalpha() and scheme.replace("+", "").replace(".", "").isalnum()):
        raise ProbeFailed(f'parse "{url}": first path segment in URL cannot contain colon')
    host = url.partition("://")[2].split("/", 1)[0]
    if " " in host:
        raise ProbeFailed(f'parse "{url}": invalid character " " in host name')
    if scheme.lower() not in {"http", "https"}:
        raise ProbeFailed(f'{asked}: unsupported protocol scheme "{scheme}"')


def _not_connected(error: aiohttp.ClientConnectorError) -> str:
    cause = error.os_error
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return f"dial tcp: lookup {error.host}: no such host"
    if isinstance(cause, ssl.SSLError):
        return tls_failed(cause)
    return dial_failed(error.host, error.port or 0, cause)


def _not_trusted(error: aiohttp.ClientConnectorCertificateError) -> str:
    cause = error.certificate_error
    return tls_failed(cause) if isinstance(cause, ssl.SSLError) else f"x509: {cause}"
