"""``?path-rest``: the end of a name that no path can hold, such as ``..`` or ``a//b``.

A body can give a key, service, node or config entry such a name, but browsers, proxies and the
router all rewrite or refuse it in a path. So the path ends in a placeholder, and the query has the
text that belongs there. Only such names are accepted, and only by the routes of the web UI's pages
and of the agent's own services and checks: a rule about paths, in a proxy or a firewall, still
holds for every name that a path can have.
"""

from __future__ import annotations

from typing import Final

from lictor.registry.compat.url import clean_path, is_printable

from .errors import bad_request
from .routes import Match

PARAMETER: Final = "path-rest"
PLACEHOLDER: Final = "(rest)"

_PREFIXES: Final = {
    "GET": (
        "/v1/kv/", "/v1/config/", "/v1/health/service/", "/v1/health/connect/",
        "/v1/discovery-chain/", "/v1/internal/ui/node/", "/v1/session/node/",
        "/v1/lictor/history/", "/v1/lictor/rollback/", "/v1/lictor/traffic/history/",
        "/v1/lictor/traffic/paths/", "/v1/agent/service/", "/v1/agent/health/service/",
    ),
    "DELETE": ("/v1/config/", "/v1/lictor/history/"),
    "PUT": (
        "/v1/lictor/rollback/", "/v1/agent/service/deregister/", "/v1/agent/service/maintenance/",
        "/v1/agent/check/", "/v1/lictor/agent/service/", "/v1/lictor/catalog/service/",
    ),
    "POST": ("/v1/lictor/kv/",),
}  # fmt: skip


def completed(method: str, match: Match, text: str) -> Match:
    """``match`` with ``text`` in place of the placeholder.

    Raises:
        StatusError: 400, the route or the name does not qualify.
    """
    base = match.endpoint.path
    if not base.startswith(_PREFIXES.get(method, ())):
        raise bad_request(f"This route does not take ?{PARAMETER}")
    if match.rest.rpartition("/")[2] != PLACEHOLDER:
        raise bad_request(f"With ?{PARAMETER}, the path must end in /{PLACEHOLDER}")
    rest = match.rest.removesuffix(PLACEHOLDER) + text
    if clean_path(base + rest) == base + rest and is_printable(rest):
        raise bad_request(f"?{PARAMETER} is only for names that a path cannot hold")
    return Match(match.endpoint, rest)
