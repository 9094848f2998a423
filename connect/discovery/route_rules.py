"""What a route may do to a message. Shared by write validation and by proxies. Pure.

Proxies check again because earlier releases stored entries without these checks.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from lictor.connect.intentions.permissions import is_pattern

from .chain import Chain
from .traffic_entries import HeaderModifiers, Route, RouteDestination, Split

TOKEN: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
"""A header or cookie name. Source: RFC 9110, section 5.6.2."""
COOKIE_PATH: Final = re.compile(r"[ -:<-~]*")
REWRITE: Final = re.compile(r'[!"$-~]*')
"""Visible ASCII without ``#``."""
CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
MANAGED_HEADERS: Final = frozenset(
    {"host", "content-length", "transfer-encoding", "connection", "upgrade", "te", "keep-alive"}
)
"""Headers that route or frame a message; only the proxy may write them."""


def header_problem(name: str, value: str = "") -> str:
    """Why a route cannot write or remove this header; empty if it can."""
    if not TOKEN.fullmatch(name):
        return f"{name!r} is not a valid header name"
    if name.lower() in MANAGED_HEADERS:
        return f'the header "{name}" cannot be modified'
    if CONTROL.search(value):
        return f'the value of "{name}" contains a control character'
    return ""


def modifier_problems(leg: RouteDestination | Split) -> Iterator[str]:
    """The invalid header modifiers of a route or a split."""
    for where, given in (
        ("RequestHeaders", leg.request_headers),
        ("ResponseHeaders", leg.response_headers),
    ):
        headers = given or HeaderModifiers()
        removed = dict.fromkeys(headers.remove, "")
        for field, pairs in (("Add", headers.add), ("Set", headers.set), ("Remove", removed)):
            problems = (header_problem(name, value) for name, value in pairs.items())
            yield from (f"{where}.{field}: {problem}" for problem in problems if problem)


def route_problems(route: Route) -> Iterator[str]:
    """The fields of ``route`` that no proxy can follow."""
    if route.match is not None and (http := route.match.http) is not None:
        patterns = {
            "PathRegex": http.path_regex,
            **{f"Header[{at}].Regex": each.regex for at, each in enumerate(http.header)},
            **{f"QueryParam[{at}].Regex": each.regex for at, each in enumerate(http.query_param)},
        }
        for field, pattern in patterns.items():
            if pattern and not is_pattern(pattern):
                yield f"{field} is not a valid regular expression"
    if route.destination is not None:
        if not REWRITE.fullmatch(route.destination.prefix_rewrite):
            yield "PrefixRewrite must be visible ASCII without '#'"
        yield from modifier_problems(route.destination)


def chain_problems(chain: Chain) -> Iterator[str]:
    """The fields of the entries behind ``chain`` that no proxy can follow."""
    for node in chain.nodes.values():
        entry = f"service-{node.type}/{node.name.removesuffix('.default')}"
        for at, route in enumerate(node.routes):
            yield from (f"{entry}: Route[{at}] {each}" for each in route_problems(route.definition))
        for split in node.splits:
            if split.weight < 0:
                yield f"{entry}: Weight must not be negative"
            if split.definition is not None:
                yield from (f"{entry}: {each}" for each in modifier_problems(split.definition))
