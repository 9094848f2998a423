"""The HTTP client of health checks, over aiohttp."""

from __future__ import annotations

import re
import ssl
from typing import Final

import aiohttp

from lictor.registry.compat.error_text import dial_failed, with_default_host
from lictor.registry.model.redaction import shown_url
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
        description = request.description
        if not _METHOD.fullmatch(request.method):
            raise ProbeFailed(f'Method "{request.method}" is not an HTTP method')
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
                reason = f"{failure}, the last to {shown_url(target)}"
                raise ProbeFailed(f"{description}: {reason}") from error
            raise ProbeFailed(f"{description}: {_cause(error)}") from error
        except (OSError, ValueError) as error:  # from the URL or the TLS settings
            raise ProbeFailed(f"{description}: {error}") from error
        return HTTPResponse(status=response.status, reason=response.reason or "", body=tail.content)


def _refuse_bad_url(url: str, description: str) -> None:
    """Raise ProbeFailed for a malformed URL or an unsupported scheme."""
    if not url.lower().startswith(("http:", "https:")):
        raise ProbeFailed(f"{description}: the URL must begin with http:// or https://")
    host = url.partition("://")[2].split("/", 1)[0]
    if " " in host:
        raise ProbeFailed(f"{description}: the host name has a space")


def _cause(error: BaseException | None) -> str:
    """The check's output for an error of aiohttp."""
    match error:
        case TimeoutError():
            return "timed out waiting for the response"
        case aiohttp.ClientConnectorCertificateError(certificate_error=cause):
            return tls_failed(cause) if isinstance(cause, ssl.SSLError) else f"TLS: {cause}"
        case aiohttp.ClientConnectorDNSError():
            return f"cannot resolve the host name {error.host}"
        case aiohttp.ClientConnectorError(os_error=ssl.SSLError() as cause):
            return tls_failed(cause)
        case aiohttp.ClientConnectorError():
            return dial_failed(error.host, error.port or 0, error.os_error)
        case aiohttp.RedirectClientError():
            return f"redirected to a URL that is not valid: {shown_url(str(error))}"
        case aiohttp.InvalidURL():
            return "the URL is not valid; check its host and port"
        case aiohttp.ServerDisconnectedError():
            return "the server closed the connection"
        case aiohttp.ClientResponseError():
            return "the response is not valid HTTP"
        case _:
            return str(error)
