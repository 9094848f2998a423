"""Classifies HTTP requests as read, write or exempt for ``limits.request_limits``. Pure."""

from __future__ import annotations

import re
from typing import Final

from lictor.registry.http.routing.routes import Route
from lictor.registry.limits.rate_limits import Operation

_MAY_WRITE: Final = re.compile(rb'"verb"\s*+:\s*+"(?!get|check-)|\\u00[4-7]', re.IGNORECASE)
"""Matches a write verb, or an escaped letter, in a transaction that is not yet decoded."""


def operation_of(route: Route, body: bytes) -> Operation | None:
    """What a request to ``route`` counts as; ``None`` if it is exempt."""
    if not route.rate_limited:
        return None
    if route.method == "GET" or route.read_only:
        return "read"
    return "read" if route.transaction and not _MAY_WRITE.search(body) else "write"
