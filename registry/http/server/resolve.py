"""Resolves a request to its endpoint, a redirect or an error.

Errors are checked in Consul's order, which clients can observe: unprintable path, path cleaning,
unknown path, blocked path, write restriction; then malformed query string and method.
"""

from __future__ import annotations

import html
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.parse import urlsplit

from msgspec import structs

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat.url import (
    BadEscape,
    Query,
    clean_path,
    decode_path,
    encode_path,
    is_printable,
    parse_query,
)
from lictor.registry.errors import TooLarge
from lictor.registry.http.routing import cross_origin, path_rest
from lictor.registry.http.routing.errors import StatusError, unknown_path
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.outcomes import JSON, Reply
from lictor.registry.http.routing.routes import Match, Route, Router
from lictor.registry.http.routing.web_ui import has_prefix, page, root_of
from lictor.registry.limits import input_limits

from .headers import BadRequest

FRONT_PAGE: Final = Reply(200, b"Consul Agent")
READY: Final = "/v1/lictor/ready"
READING: Final = frozenset({"GET", "HEAD", "OPTIONS"})
MAX_PATH: Final = input_limits.PATH.maximum


class RouteResolver:
    """Finds the endpoints of one HTTP server."""

    def __init__(self, router: Router, config: HTTPConfig) -> None:
        self._router = router
        self._config = config
        self._writers = tuple(ip_network(net) for net in config.allow_write_from)
        self._pages = root_of(config.ui_path)
        self._prefixed = config.path_prefix + ("/v1/" if has_prefix(config) else "/")
        self._lacking_slash = router.lacking_slash | ({self._pages[:-1]} if config.ui else set())
        self.has_restrictions = bool(config.blocked_prefixes or self._writers)
        """Whether :meth:`refusal` can apply to a request that no browser sent."""

    def find_canonical(self, path: str) -> Match | None:
        """The match for a ``path`` that needs no decoding or cleaning; else use :meth:`find`."""
        if "%" in path or "//" in path or "/." in path or path in self._lacking_slash:
            return None
        if self._config.path_prefix or len(path) > MAX_PATH or not path.isprintable():
            return None
        return self._router.find(path)

    def find(self, sent: Message) -> tuple[Match, str] | Reply:
        """The match and the decoded path, or else the reply to send.

        Raises:
            BadRequest: the target is malformed.
        """
        whole_path, _, raw_query = sent.target.partition("?")
        try:
            if whole_path[:1] != "/" and "://" in whole_path:  # absolute form, as to a proxy
                whole_path = urlsplit(whole_path).path or "/"
            if len(whole_path) > MAX_PATH:
                return Reply(414, input_limits.PATH.exceeded().encode())
            raw_path = self._without_prefix(whole_path)
            path = decode_path(raw_path)
        except ValueError as error:
            raise BadRequest from error
        found = self._find_decoded(sent.method, path, raw_path, raw_query)
        if isinstance(found, Match):
            return found, path
        if raw_path != whole_path or "text/html" in sent.head.headers.get("Accept", ""):
            return relative(found, raw_path)
        return found

    def _without_prefix(self, raw_path: str) -> str:
        """``raw_path`` without ``http_config.path_prefix``, unless the UI's path includes it."""
        if raw_path.startswith(self._prefixed):
            return raw_path.removeprefix(self._config.path_prefix)
        return raw_path

    def _find_decoded(self, method: str, path: str, raw_path: str, raw_query: str) -> Match | Reply:
        if self._config.filter_unprintable and not (path.isprintable() or is_printable(path)):
            return Reply(400)
        if path == "*":
            return Reply(200 if method == "OPTIONS" else 400)
        cleaned = clean_path(path)
        if cleaned in self._lacking_slash:
            cleaned += "/"
        if cleaned != path:
            return _moved(method, cleaned, raw_query)
        return self._router.find(path) or self._page(method, path, raw_path) or unknown_path(path)

    def _page(self, method: str, path: str, raw_path: str) -> Reply | None:
        """The front page or a UI file, if ``path`` names one."""
        if not self._config.ui:
            return FRONT_PAGE if path == "/" else None
        if path == "/" != self._pages:
            return _moved(method, self._pages, "")
        found = page(path, raw_path, self._config)
        if (
            found is None
            and (prefix := self._config.path_prefix)
            and path in {prefix, f"{prefix}/"}
        ):
            return _moved(method, self._pages if has_prefix(self._config) else f"{prefix}/", "")
        return found

    def rebinding_refusal(self, sent: Message) -> Reply | None:
        """The 403 for a read of the API that a page may have sent by DNS rebinding.

        Raises:
            BadRequest: the target is malformed.
        """
        config = self._config
        if sent.method not in READING:
            return None
        if not cross_origin.is_rebound_read(sent, _effective_token(sent), config):
            return None
        found = self.find(sent)
        if isinstance(found, Reply):  # the UI's files, which a user needs to log in
            return None
        match, path = found
        route = match.endpoint.methods.get("GET")
        # With ACLs, a page that sends any made-up token would reach the public routes anyway.
        is_public = config.acl_enabled and route is not None and not route.needs_token
        return None if is_public or path == READY else cross_origin.rebound_read(config)

    def refusal(self, sent: Message, path: str) -> Reply | None:
        """The 403 for a blocked path, or for a write from the wrong address or web page."""
        blocked = self._config.blocked_prefixes
        # Lictor's own health routes serve what Consul's do
        if blocked and (
            path.startswith(blocked)
            or path.replace("/v1/lictor/health/", "/v1/health/", 1).startswith(blocked)
        ):
            return Reply(
                403,
                f"{phrases.ENDPOINT_BLOCKED}: see http_config.block_endpoints".encode(),
                code=ErrorCode.ENDPOINT_BLOCKED,
            )
        if sent.method in READING:
            return None
        if not self._may_write(sent.remote):
            return Reply(403, phrases.ACCESS_RESTRICTED.encode(), code=ErrorCode.ENDPOINT_BLOCKED)
        return cross_origin.refusal(sent.head.headers, _effective_token(sent), self._config)

    def with_query(self, sent: Message, match: Match, raw: str) -> tuple[Match, Query] | Reply:
        """``match`` as the query string ``raw`` completes it, and that parsed; or the refusal."""
        try:
            query = parse_query(raw)
        except BadEscape:
            return Reply(500)
        except TooLarge as error:
            return Reply(400, str(error).encode(), code=error.code)
        if path_rest.PARAMETER not in query.names:
            return match, query
        whole = self._completed(sent, match, query.get(path_rest.PARAMETER))
        return whole if isinstance(whole, Reply) else (whole, query)

    def _completed(self, sent: Message, match: Match, rest: str) -> Match | Reply:
        """``match`` with ``?path-rest``, or the refusal, for which the whole name counts."""
        try:
            match = path_rest.completed(sent.method, match, rest)
        except StatusError as error:
            return Reply(error.status, str(error).encode(), code=error.code)
        path = match.endpoint.path + match.rest
        return self.refusal(sent, path) or match

    def _may_write(self, remote: str) -> bool:
        """Whether ``remote`` is in ``allow_write_http_from``."""
        if not self._writers:
            return True
        try:
            address = ip_address(remote)
        except ValueError:
            return False
        return any(address in network for network in self._writers)


def _effective_token(sent: Message) -> str:
    """The token that counts for ``sent``: ``?token`` takes precedence over the headers."""
    try:
        return parse_query(sent.target.partition("?")[2]).get("token") or sent.head.token
    except BadEscape, TooLarge:  # the request is refused when it is routed
        return ""


def probe_route(method: str, path: str, match: Match) -> Route | None:
    """The route that answers a readiness probe with HEAD, or with OPTIONS as HAProxy's does."""
    return match.endpoint.methods["GET"] if path == READY and method in READING else None


def unsupported_method(method: str, match: Match) -> Reply:
    """The reply to a method for which the endpoint has no route."""
    allow = {"Allow": match.endpoint.allow}
    routes = match.endpoint.methods.values()
    checks_method = any(route.quirks.checks_method for route in routes)
    if method == "OPTIONS":
        return Reply(200, b"{}", JSON, allow) if checks_method else Reply(200, headers=allow)
    if checks_method:
        allow = {"Allow": ",".join(match.endpoint.methods)}
    return Reply(
        405,
        f"this path does not take {method}; the Allow header lists its methods".encode(),
        headers=allow,
    )


def relative(reply: Reply, raw_path: str) -> Reply:
    """``reply``, whose redirect from ``raw_path`` then stays below a reverse proxy's prefix."""
    if reply.status != 301 or not reply.headers:
        return reply
    up = "../" * (raw_path.count("/") - 1) or "./"
    return structs.replace(reply, headers={"Location": up + reply.headers["Location"][1:]})


def _moved(method: str, path: str, raw_query: str) -> Reply:
    """The redirect to the cleaned ``path``; only reads get a body."""
    location = encode_path(path) + (f"?{raw_query}" if raw_query else "")
    if method not in {"GET", "HEAD"}:
        return Reply(301, headers={"Location": location})
    body = f'<a href="{html.escape(location)}">Moved Permanently</a>.\n\n'
    return Reply(301, body.encode(), "text/html; charset=utf-8", {"Location": location})
