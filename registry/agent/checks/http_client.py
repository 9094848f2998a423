"""The HTTP client of health checks, over aiohttp."""

from __future__ import annotations

import re
import ssl
from typing import Final

import aiohttp

from lictor.registry.compat.error_text import dial_failed, with_default_host
from lictor.runtime.http_client import RequestFailed, open_response
from lictor.runtime.tls_context import HTTP1

from .dial import SYSTEM_TLS, CheckTLS, tls_failed
from .http import HTTPRequest, HTTPResponse
from .result import ProbeFailed, Tail

CHUNK_BYTES: Final = 64 * 1024
_METHOD: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


class RealHTTP:
    """Makes each request on a connection of its own, as checks must."""

    def __init__(self, tls: CheckTLS = SYSTEM_TLS) -> None:
        self._tls = tls

    async def request(self, request: HTTPRequest) -> HTTPResponse:
        """See :class:`~.http.HTTPProber`."""
        verb = request.method[:1].upper() + request.method[1:].lower()
        description = f'{verb} "{request.url}"'
        if not _METHOD.fullmatch(request.method):
            raise ProbeFailed(f'net/http: invalid method "{request.method}"')
        _refuse_bad_url(request.url, description)
        tail = Tail(request.keep)
        try:
            async with open_response(
                request.method,
                with_default_host(request.url),
                timeout=request.timeout,
                tls=self._tls.context(verify=not request.skip_verify, protocols=HTTP1),
                redirects="all" if request.redirects else "none",
                headers=[*request.headers, ("Connection", "close")],
                data=request.body,
                server_name=request.server_name,
                decompress=True,
                keep_alive=False,
            ) as response:
                async for chunk in response.content.iter_chunked(CHUNK_BYTES):
                    tail.add(chunk)
        except RequestFailed as failure:
            error = failure.__cause__
            if isinstance(error, aiohttp.TooManyRedirects):
                target = error.history[-1].headers.get("Location", "") if error.history else ""
                raise ProbeFailed(f'{verb} "{target}": {failure}') from error
            raise ProbeFailed(f"{description}: {_go_error(error)}") from error
        except (OSError, ValueError) as error:  # from the URL or the TLS settings
            raise ProbeFailed(f"{description}: {error}") from error
        return HTTPResponse(status=response.status, reason=response.reason or "", body=tail.content)


def _refuse_bad_url(url: str, description: str) -> None:
    """Raise ProbeFailed, with Go's text, for a malformed URL or an unsupported scheme."""
    scheme, colon, _ = url.partition(":")
    if not colon or not scheme:
        raise ProbeFailed(f'{description}: unsupported protocol scheme ""')
    if not (scheme[0].isalpha() and scheme.replace("+", "").replace(".", "").isalnum()):
        raise ProbeFailed(f'parse "{url}": first path segment in URL cannot contain colon')
    host = url.partition("://")[2].split("/", 1)[0]
    if " " in host:
        raise ProbeFailed(f'parse "{url}": invalid character " " in host name')
    if scheme.lower() not in {"http", "https"}:
        raise ProbeFailed(f'{description}: unsupported protocol scheme "{scheme}"')


def _go_error(error: BaseException | None) -> str:
    """Go's text for an error of aiohttp."""
    match error:
        case TimeoutError():
            return "context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        case aiohttp.ClientConnectorCertificateError(certificate_error=cause):
            return tls_failed(cause) if isinstance(cause, ssl.SSLError) else f"x509: {cause}"
        case aiohttp.ClientConnectorDNSError():
            return f"dial tcp: lookup {error.host}: no such host"
        case aiohttp.ClientConnectorError(os_error=ssl.SSLError() as cause):
            return tls_failed(cause)
        case aiohttp.ClientConnectorError():
            return dial_failed(error.host, error.port or 0, error.os_error)
        case aiohttp.ServerDisconnectedError():
            return "EOF"
        case aiohttp.ClientResponseError():
            return "net/http: HTTP/1.x transport connection broken: malformed HTTP response"
        case _:
            return str(error)
