"""The request attributes that routes match on and hash policies hash. Pure, given an rng."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final
from urllib.parse import unquote_plus

from lictor.connect.discovery.traffic_entries import HashPolicy
from lictor.connect.proxy.policy.load_balancer import hash_of
from lictor.connect.proxycfg.cookie_attributes import cookie_attributes

from .parser import Headers, RequestHead

MAX_PARAMETERS: Final = 1000
"""Query parameters that are parsed; later ones count as absent."""


def parameters(query: str) -> dict[str, str]:
    """The first value of each parameter in ``query``, which starts with its question mark."""
    pairs = (each.partition("=") for each in query[1:].split("&", MAX_PARAMETERS)[:MAX_PARAMETERS])
    return {unquote_plus(name): unquote_plus(value) for name, _, value in reversed(list(pairs))}


def with_pseudo_headers(head: RequestHead) -> Headers:
    """The headers and HTTP/2's names for the request line, which rules for Envoy may use."""
    host = ",".join(_values(head.headers, "host"))
    return (*head.headers, (":method", head.method), (":path", head.target), (":authority", host))


def request_hash(
    policies: tuple[HashPolicy, ...],
    head: RequestHead,
    source_ip: Callable[[], str],
    rng: Random,
) -> tuple[int | None, Headers]:
    """The hash of a request, or ``None`` if no policy applies; and the cookies to set.

    Source: Envoy, ``RouteAction.HashPolicy``.
    """
    parts: list[str] = []
    cookies: list[tuple[str, str]] = []
    for policy in policies:
        value = source_ip() if policy.source_ip else _field(policy, head)
        if value is None and (attributes := cookie_attributes(policy)):
            value = f"{rng.getrandbits(64):016x}"
            cookies.append(("Set-Cookie", f"{policy.field_value}={value}; {attributes}"))
        if value is not None:
            parts.append(value)
        if policy.terminal and parts:
            break
    return hash_of("\n".join(parts)) if parts else None, tuple(cookies)


def _field(policy: HashPolicy, head: RequestHead) -> str | None:
    name = policy.field_value
    if policy.field == "header":
        headers = with_pseudo_headers(head) if name.startswith(":") else head.headers
        return ",".join(sorted(values)) if (values := _values(headers, name.lower())) else None
    if policy.field == "query_parameter":
        return parameters("?" + head.target.partition("?")[2]).get(name)
    for pair in ";".join(_values(head.headers, "cookie")).split(";"):
        key, _, value = pair.strip().partition("=")
        if key == name and value:
            return value.strip('"')
    return None


def _values(headers: Headers, name: str) -> list[str]:
    return [value for key, value in headers if key.lower() == name]
