"""The HTTP client of auth methods: JSON documents of identity providers and Kubernetes."""

from __future__ import annotations

import re
from typing import Any, Final, Protocol

import msgspec

from lictor.registry.errors import Refused
from lictor.runtime.http_client import RequestFailed, open_response, read_body
from lictor.runtime.tls_context import HTTP1, client_context

TIMEOUT: Final = 10.0
"""Seconds for one document, redirects included."""

MAX_BYTES: Final = 1024 * 1024
"""Size limit of one document."""

_USERINFO: Final = re.compile(r"(?<=://)[^/\s]*@")


class Forbidden(Refused):
    """The server answered 403. Its administrator can grant the permission."""


class Missing(Refused):
    """The server answered 404."""


_ERRORS: Final[dict[int, type[Refused]]] = {403: Forbidden, 404: Missing}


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
        method = "GET" if body is None else "POST"
        kind = Refused
        try:
            async with open_response(
                method,
                url,
                timeout=self._timeout or TIMEOUT,
                tls=client_context(ca_pem=ca_cert, protocols=HTTP1),
                redirects="no downgrade" if not token and body is None else "none",
                headers=[("Authorization", f"Bearer {token}")] if token else [],
                json=body,
            ) as response:
                if not 200 <= response.status < 300:
                    kind = _ERRORS.get(response.status, Refused)
                    raise RequestFailed(f"{response.status} {response.reason}")
                content = await read_body(response, MAX_BYTES)
            return msgspec.json.decode(content)
        except RecursionError:
            why = "the response is nested too deeply"
        except (OSError, ValueError, msgspec.DecodeError) as error:
            why = str(error)
        # an unauthenticated caller reads this; a status line need not be valid UTF-8
        message = _USERINFO.sub("", f"{method} {url}: {why}"[:4096])
        raise kind(message.encode(errors="replace").decode())
