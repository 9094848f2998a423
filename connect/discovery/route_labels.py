"""The names of routes in traffic figures, taps and spans. Pure.

A label is made from configuration alone. It is printable ASCII, so it fits in a header. It names
the headers and query parameters that a route matches, but not their values, which may be secrets.
Routes that would share a label are numbered in the order written.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from hashlib import sha256
from string import punctuation
from typing import Final
from urllib.parse import quote

from lictor.connect.traffic.telemetry import DEFAULT_ROUTE, MAX_ROUTE_LABEL

from .gateway_entries import SEGMENT_PREFIX, HTTPRoute, RuleMatch
from .traffic_entries import HTTPMatch, Route

_MAX_STEM: Final = MAX_ROUTE_LABEL - 8
"""Leaves room for a number."""
_MAX_NAME: Final = _MAX_STEM // 2
_AFTER_NAME: Final = ": "
_UNESCAPED: Final = " " + punctuation.replace("#", "")


def router_labels(routes: Iterable[Route]) -> tuple[str, ...]:
    """A label for each route of a service-router, such as ``GET /orders*``."""
    return _unique(_router_match((it.match and it.match.http) or HTTPMatch()) for it in routes)


def gateway_labels(route: HTTPRoute) -> tuple[str, ...]:
    """A label for each rule of an ``http-route``, such as ``shop: GET /orders*``."""
    name = _escaped(route.name, _MAX_NAME) + _AFTER_NAME
    return _unique(
        name + " | ".join(map(_gateway_match, rule.matches or (RuleMatch(),)))
        for rule in route.rules
    )


def is_gateway_label(label: str) -> bool:
    """Whether ``label`` may describe an ``http-route``. It is true of all that do."""
    return _AFTER_NAME in label


def _router_match(match: HTTPMatch) -> str:
    path = f"~{match.path_regex}" if match.path_regex else _prefix(match.path_prefix)
    return _described(
        ",".join(match.methods),
        match.path_exact or path,
        ("!" * each.invert + each.name for each in match.header),
        (each.name for each in match.query_param),
    )


def _gateway_match(match: RuleMatch) -> str:
    value = match.path.value
    paths = {"exact": value, "regex": f"~{value}", SEGMENT_PREFIX: _prefix(value.rstrip("/") + "/")}
    return _described(
        match.method,
        paths.get(match.path.match, _prefix(value)),
        (each.name for each in match.headers),
        (each.name for each in match.query),
    )


def _prefix(path: str) -> str:
    return "" if path in {"", "/"} else f"{path}*"


def _described(methods: str, path: str, headers: Iterable[str], query: Iterable[str]) -> str:
    parts = [methods, path, *(f"[{it.lower()}]" for it in headers), *(f"?{it}" for it in query)]
    return " ".join(filter(None, parts)) or DEFAULT_ROUTE


def _escaped(text: str, limit: int) -> str:
    """``text`` as printable ASCII. A hash stands for what exceeds ``limit``."""
    text = quote(text.strip(), safe=_UNESCAPED, errors="replace")
    if len(text) <= limit:
        return text
    return f"{text[: limit - 9]}...{sha256(text.encode()).hexdigest()[:6]}"


def _unique(descriptions: Iterable[str]) -> tuple[str, ...]:
    seen: Counter[str] = Counter()
    labels = []
    for text in descriptions:
        stem = _escaped(text, _MAX_STEM)
        seen[stem] += 1
        labels.append(stem if seen[stem] == 1 else f"{stem} #{seen[stem]}")
    return tuple(labels)
