"""The UI's metrics proxy: forwards graph queries to the configured metrics server.

Invariants
    M1  Only paths that exactly match the allowlist are requested; redirects are not followed.
    M2  Only the query string is forwarded, without the token.
    M3  Only the status and body are returned, with a content type that no browser renders as HTML.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from urllib.parse import quote

import structlog

from lictor.registry.compat.url import Query
from lictor.runtime.http_client import RequestFailed, ResponseTooLarge, open_response, read_body
from lictor.runtime.tls_context import HTTP1, client_context

from .errors import StatusError
from .outcomes import JSON, TEXT, Reply

log = structlog.get_logger("http")

PROMETHEUS: Final = ("/api/v1/query", "/api/v1/query_range")
"""The default path allowlist."""

TIMEOUT: Final = 10.0
"""Seconds per upstream request."""

MAX_BYTES: Final = 4 * 1024 * 1024
"""The size limit of an upstream response."""

MAX_ACTIVE: Final = 32
"""The limit on concurrent upstream requests."""


class MetricsProxy:
    """Implements ``ui_config.metrics_proxy``. Its URL and headers may be secrets."""

    def __init__(
        self, base_url: str, *, paths: Iterable[str], headers: Iterable[tuple[str, str]]
    ) -> None:
        self._base_url = base_url.rstrip("/")
        self._paths = frozenset(paths) or frozenset(PROMETHEUS)
        self._headers = tuple(headers)
        self._in_flight = 0

    async def fetch(self, path: str, query: Query) -> Reply:
        """Proxy a request for ``path``, which starts with a slash.

        Raises:
            StatusError: 403 (path not allowed), 429 (concurrency limit) or 502 (upstream failure).
        """
        if path not in self._paths:  # M1
            raise StatusError(403, "path is not in ui_config.metrics_proxy.path_allowlist")
        if self._in_flight >= MAX_ACTIVE:
            raise StatusError(429, "too many concurrent requests to the metrics server")
        url = f"{self._base_url}{quote(path)}?{query.encoded(without=['token'])}"  # M2
        self._in_flight += 1
        try:
            return await self._get(url)
        except ResponseTooLarge:
            raise StatusError(502, f"the metrics server sent more than {MAX_BYTES} bytes") from None
        except RequestFailed as error:  # its text has the URL
            log.warning("metrics proxy request failed", error=type(error.__cause__).__name__)
            raise StatusError(502, "the metrics server did not respond") from error
        finally:
            self._in_flight -= 1

    async def _get(self, url: str) -> Reply:
        tls = client_context(protocols=HTTP1)
        async with open_response(
            "GET", url, timeout=TIMEOUT, tls=tls, redirects="none", headers=self._headers
        ) as response:
            if response.status != 200 and not 400 <= response.status < 600:
                raise StatusError(502, f"the metrics server returned status {response.status}")
            body = await read_body(response, MAX_BYTES)
        # M3; the charset turns off pretty-printing, as the body may not be valid JSON
        kind = f"{JSON}; charset=utf-8" if response.content_type == JSON else TEXT
        return Reply(response.status, body, kind, {"X-Content-Type-Options": "nosniff"})
