"""Header rewriting: hop-by-hop headers, the caller's identity and a route's modifiers.

Pure. The application gets the identity in ``x-forwarded-client-cert``, in Envoy's format. A
client's own value is dropped, to prevent spoofing.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from lictor.connect.discovery.header_variables import VARIABLE, RequestFacts, expand
from lictor.connect.discovery.request_normalization import (
    HOP_BY_HOP,
    NOT_TRAILERS,
    SET_BY_PROXIES,
    XFCC,
    end_to_end,
)
from lictor.connect.discovery.route_header import ROUTE_HEADER
from lictor.connect.discovery.route_rules import header_problem
from lictor.connect.discovery.traffic_entries import HeaderModifiers
from lictor.connect.intentions.overrides import without_overrides

from .parser import CHUNKED, CONNECT, Framing, Headers, RequestHead, ResponseHead, tokens

_NOT_TO_FORWARD_PROXIES: Final = HOP_BY_HOP - {"proxy-authorization"}
_NOT_FROM_FORWARD_PROXIES: Final = HOP_BY_HOP - {"proxy-authenticate"}


@dataclass(frozen=True, slots=True)
class HeaderEdits:
    """Headers to remove, by lower-case name, and headers to append afterwards."""

    remove: frozenset[str] = frozenset()
    append: Headers = ()
    has_variables: bool = False

    def expanded(self, facts: RequestFacts) -> HeaderEdits:
        """These edits with the values of their variables."""
        return HeaderEdits(self.remove, tuple((k, expand(v, facts)) for k, v in self.append))

    def apply(self, headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        """``headers`` with these edits."""
        return [*(field for field in headers if field[0].lower() not in self.remove), *self.append]


def edits_of(*layers: HeaderModifiers | None) -> HeaderEdits | None:
    """The combined effect of ``layers``, applied in order; ``None`` if there is none.

    Invalid modifiers are skipped. The parent process reports them.
    """
    remove: set[str] = set()
    append: list[tuple[str, str]] = []
    for layer in filter(None, layers):
        for names, pairs in ((layer.remove, layer.add), (tuple(layer.set), layer.set)):
            remove |= (gone := {name.lower() for name in names if not header_problem(name)})
            append = [field for field in append if field[0].lower() not in gone]
            append += [
                (name, value.encode(errors="replace").decode("latin-1"))
                for name, value in pairs.items()
                if not header_problem(name, value)
            ]
    has_variables = any(VARIABLE.search(value) for _, value in append)
    return (
        HeaderEdits(frozenset(remove), tuple(append), has_variables) if remove or append else None
    )


def safe_trailers(trailers: Headers, guarded: Container[str] = ()) -> Headers:
    """The ``trailers`` that are forwarded. ``guarded`` has further lower-case names to drop."""
    named = ((field[0].lower().replace("_", "-"), field) for field in trailers)
    return tuple(field for name, field in named if name not in NOT_TRAILERS and name not in guarded)


@lru_cache(maxsize=1024)
def client_certificate(*, by: str, uri: str, digest: str) -> str:
    """The XFCC value: both SPIFFE IDs and the SHA-256 of the client certificate.

    Source: Envoy, HTTP header manipulation, x-forwarded-client-cert.
    """
    parts = (("By", by), ("Hash", digest), ("URI", uri))
    return ";".join(f"{key}={_quoted(value)}" for key, value in parts if value)


def _quoted(value: str) -> str:
    if not any(mark in value for mark in ',;="'):
        return value
    return '"' + value.replace('"', '\\"') + '"'


def forwarded(
    head: RequestHead,
    *,
    target: str,
    authority: str = "",
    client: str | None = None,
    edits: HeaderEdits | None = None,
    route: str = "",
    overrides: frozenset[str] = frozenset(),
    keeps_login: bool = False,
) -> RequestHead:
    """The request to forward to ``target``, with ``client`` as its XFCC value.

    ``client`` is ``None`` for outbound requests; an existing XFCC header is still dropped.
    ``route`` likewise replaces the value of the route header. ``overrides`` are dropped.
    With ``keeps_login``, the program may be a forward proxy, and gets ``Proxy-Authorization``.
    """
    filtered = end_to_end(head.headers, _NOT_TO_FORWARD_PROXIES if keeps_login else HOP_BY_HOP)
    kept = without_overrides(filtered, overrides) if overrides else filtered
    edited = kept if edits is None else edits.apply(kept)
    headers = [it for it in edited if it[0].lower().replace("_", "-") not in SET_BY_PROXIES]
    if route:
        headers.append((ROUTE_HEADER, route))
    if filtered is not head.headers and "trailers" in tokens(head.headers, "te"):
        headers.append(("TE", "trailers"))
    if authority or head.version == "1.0":
        named = authority or next((v for n, v in headers if n.lower() == "host"), "localhost")
        headers = [("Host", named), *_without(headers, "host")]
    if client is not None:
        headers.append((XFCC, client))
    if head.framing.chunked:
        headers.append(("Transfer-Encoding", "chunked"))
    if head.upgrade:
        headers += [("Connection", "upgrade"), ("Upgrade", head.upgrade)]
    return RequestHead(
        head.method, target, tuple(headers), head.framing, "1.1", head.upgrade, head.irregularity
    )


def returned(
    head: ResponseHead,
    *,
    to: RequestHead,
    last: bool,
    edits: HeaderEdits | None = None,
    keeps_login: bool = False,
) -> ResponseHead:
    """The response to return for the request ``to``; ``last`` closes the connection.

    With ``keeps_login``, it keeps ``Proxy-Authenticate``.
    """
    filtered = end_to_end(head.headers, _NOT_FROM_FORWARD_PROXIES if keeps_login else HOP_BY_HOP)
    headers = list(filtered) if edits is None else edits.apply(filtered)
    if head.status == 101:
        headers += [("Connection", "upgrade"), ("Upgrade", to.upgrade)]
        return ResponseHead(101, head.phrase, tuple(headers))
    if to.method == CONNECT and 200 <= head.status < 300:
        return ResponseHead(head.status, head.phrase, tuple(headers))
    if head.status < 200 or head.status == 204:
        headers = _without(headers, "content-length")
    framing = head.framing
    if framing.length is None:
        headers = _without(headers, "content-length")
        framing = CHUNKED if to.version == "1.1" else Framing(None)
    if framing.chunked:
        headers.append(("Transfer-Encoding", "chunked"))
    if last and not head.interim:
        headers.append(("Connection", "close"))
    return ResponseHead(head.status, head.phrase, tuple(headers), framing)


def _without(headers: Iterable[tuple[str, str]], name: str) -> list[tuple[str, str]]:
    """``headers`` without ``name``, treating underscores as hyphens, as CGI does."""
    return [field for field in headers if field[0].lower().replace("_", "-") != name]
