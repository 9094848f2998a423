"""What a route may do to a message. Shared by write validation and by proxies. Pure.

Proxies check again because earlier releases stored entries without these checks.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from lictor.connect.intentions.permissions import is_pattern

from .chain import Chain
from .header_variables import CONTROL, for_envoy, variable_problems
from .traffic_entries import HeaderModifiers, HTTPMatch, Route, RouteDestination, Split

TOKEN: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
"""A header or cookie name. Source: RFC 9110, section 5.6.2."""
COOKIE_PATH: Final = re.compile(r"[ -:<-~]*")
REWRITE: Final = re.compile(r'[!"$-~]*')
"""Visible ASCII without ``#``."""
MANAGED_HEADERS: Final = frozenset(
    {"host", "content-length", "transfer-encoding", "connection", "upgrade", "te", "keep-alive"}
)
"""Headers that route or frame a message; only the proxy may write them."""
MAX_HEADER_BYTES: Final = 16_384
MAX_HEADERS: Final = 1000
MAX_PARAMETER_BYTES: Final = 1024
"""Envoy's limits: a name or value that a route writes, how many it writes, a parameter's name."""


def header_problem(name: str, value: str = "") -> str:
    """Why a route cannot write or remove this header; empty if it can."""
    if not TOKEN.fullmatch(name):
        return f"{name!r} is not a valid header name"
    if name.lower() in MANAGED_HEADERS:
        return f'the header "{name}" cannot be modified'
    if CONTROL.search(value):
        return f'the value of "{name}" contains a control character'
    return ""


def fits_envoy(name: str, value: str) -> bool:
    """Whether a header is short enough for Envoy to write it."""
    return max(len(name), len(for_envoy(value).encode())) <= MAX_HEADER_BYTES


def change_problems(headers: HeaderModifiers, *, envoy: bool) -> Iterator[str]:
    """What no proxy can do of ``headers``; with ``envoy``, also what only Envoy rejects."""
    removed = dict.fromkeys(headers.remove, "")
    for field, pairs in (("Add", headers.add), ("Set", headers.set), ("Remove", removed)):
        for name, value in pairs.items():
            if problem := header_problem(name, value):
                yield f"{field}: {problem}"
            elif envoy and not fits_envoy(name, value):
                yield f'{field}: "{name[:100]}" is longer than {MAX_HEADER_BYTES} bytes'
            elif envoy:
                yield from (f'{field}: in "{name}", {each}' for each in variable_problems(value))
    if envoy and len(headers.add) + len(headers.set) > MAX_HEADERS:
        yield f"Add and Set may have at most {MAX_HEADERS} headers together"


def modifier_problems(leg: RouteDestination | Split, *, envoy: bool = True) -> Iterator[str]:
    """The :func:`change_problems` of a route or a split."""
    for where, given in (
        ("RequestHeaders", leg.request_headers),
        ("ResponseHeaders", leg.response_headers),
    ):
        problems = change_problems(given or HeaderModifiers(), envoy=envoy)
        yield from (f"{where}.{problem}" for problem in problems)


def is_parameter(name: str) -> bool:
    """Whether a route can match the query parameter ``name``."""
    return 0 < len(name.encode()) <= MAX_PARAMETER_BYTES


def match_problems(http: HTTPMatch) -> Iterator[str]:
    """The conditions in ``http`` that no proxy can test."""
    patterns = {
        "PathRegex": http.path_regex,
        **{f"Header[{at}].Regex": each.regex for at, each in enumerate(http.header)},
        **{f"QueryParam[{at}].Regex": each.regex for at, each in enumerate(http.query_param)},
    }
    for field, pattern in patterns.items():
        if pattern and not is_pattern(pattern):
            yield f"{field} is not a valid regular expression"
    for at, header in enumerate(http.header):
        if CONTROL.search(header.name):
            yield f"Header[{at}].Name contains a control character"
    for at, parameter in enumerate(http.query_param):
        if not is_parameter(parameter.name):
            yield f"QueryParam[{at}].Name is longer than {MAX_PARAMETER_BYTES} bytes"
    if http.methods and not any(http.methods):
        yield "Methods contains only an empty method"


def route_problems(route: Route, *, envoy: bool = True) -> Iterator[str]:
    """The fields of ``route`` that no proxy can follow; with ``envoy``, that one cannot."""
    if route.match is not None and route.match.http is not None:
        yield from match_problems(route.match.http)
    if route.destination is not None:
        if not REWRITE.fullmatch(route.destination.prefix_rewrite):
            yield "PrefixRewrite must be visible ASCII without '#'"
        yield from modifier_problems(route.destination, envoy=envoy)


def chain_problems(chain: Chain) -> Iterator[str]:
    """The fields of the entries behind ``chain`` that no proxy can follow."""
    for node in chain.nodes.values():
        entry = f"service-{node.type}/{node.name.removesuffix('.default')}"
        for at, route in enumerate(node.routes):
            problems = route_problems(route.definition, envoy=False)
            yield from (f"{entry}: Route[{at}] {each}" for each in problems)
        for split in node.splits:
            if split.weight < 0:
                yield f"{entry}: Weight must not be negative"
            if split.definition is not None:
                problems = modifier_problems(split.definition, envoy=False)
                yield from (f"{entry}: {each}" for each in problems)
