"""Override headers: those from which an application may take another path or method.

Application servers trust them from loopback, where every request from a sidecar comes from. So each
proxy drops them if access depends on what they override. Pure.
"""

from __future__ import annotations

import re
from typing import Final

PATH_OVERRIDES: Final = frozenset({
    "script-name", "path-info",  # gunicorn's forwarder_headers
    "x-forwarded-prefix",  # Spring's ForwardedHeaderFilter, Werkzeug's ProxyFix
    "x-forwarded-path", "x-forwarded-script-name", "x-forwarded-uri", "x-original-prefix",
    "x-original-uri", "x-original-url", "x-rewrite-url", "x-script-name",
})  # fmt: skip
METHOD_OVERRIDES: Final = frozenset({
    "x-http-method-override",  # Rack::MethodOverride
    "x-http-method", "x-method-override",
})  # fmt: skip
OVERRIDES: Final = PATH_OVERRIDES | METHOD_OVERRIDES

_PUNCTUATION: Final = re.compile("[^a-z0-9-]")


def overrides_of(*, path: bool, method: bool) -> frozenset[str]:
    """The headers to drop if access depends on the ``path``, on the ``method``, or on both."""
    return frozenset((*(PATH_OVERRIDES if path else ()), *(METHOD_OVERRIDES if method else ())))


def without_overrides(
    headers: tuple[tuple[str, str], ...], names: frozenset[str]
) -> tuple[tuple[str, str], ...]:
    """``headers`` without ``names``. Any punctuation counts as a hyphen, as in some CGI servers."""
    return tuple([each for each in headers if _PUNCTUATION.sub("-", each[0].lower()) not in names])
