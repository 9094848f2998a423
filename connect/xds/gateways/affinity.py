"""The routes with which a terminating gateway keeps a hash key on one instance."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.route_rules import MAX_HEADER_BYTES
from lictor.connect.discovery.traffic_entries import HashPolicy, LoadBalancer
from lictor.connect.proxycfg.cookie_attributes import cookie_attributes
from lictor.connect.xds.resource import JSON
from lictor.connect.xds.resources.base import regex
from lictor.connect.xds.resources.routes import hash_policy

REQUEST_ID: Final = "x-request-id"
"""The value of a new cookie; Envoy hashes a header and a cookie alike.

Envoy's own value stands for the connection, which here carries the requests of many clients.
"""
CLIENT_ADDRESS: Final = "x-envoy-external-address"
"""In which an ingress or API gateway passes on its client's address."""


def hashed_routes(route: JSON, balancer: LoadBalancer | None) -> list[JSON]:
    """``route`` with the hash policies of ``balancer``; then one that generates their cookies."""
    if balancer is None or not balancer.hash_policies:
        return [route]
    policies = [replace(each, cookie_config=None) for each in balancer.hash_policies]
    usual = _hashing(route, policies)
    present, cookies = [], []
    for at, policy in enumerate(balancer.hash_policies):
        if value := _set_cookie(policy):
            pattern = rf"(\C*[;,])?\s*{re.escape(policy.field_value)}=[^;]\C*"
            present.append({"name": "cookie", "string_match": regex(pattern)})
            cookies.append({"header": {"key": "set-cookie", "value": value}})
            policies[at] = replace(policies[at], field="header", field_value=REQUEST_ID)
    if not cookies:
        return [usual]
    return [
        usual | {"match": route["match"] | {"headers": present}},
        _hashing(route, policies) | {"response_headers_to_add": cookies},
    ]


def _set_cookie(policy: HashPolicy) -> str:
    """The header value that sets the cookie of ``policy``; empty if it generates none."""
    name, attributes = (
        each.replace("%", "%%") for each in (policy.field_value, cookie_attributes(policy))
    )
    value = f"{name}=%REQ({REQUEST_ID})%; {attributes}"
    return value if attributes and len(value) <= MAX_HEADER_BYTES else ""


def _hashing(route: JSON, policies: list[HashPolicy]) -> JSON:
    hashes = [hash_policy(each) for each in _with_client_address(policies)]
    return route | {"route": route["route"] | {"hash_policy": hashes}}


def _with_client_address(policies: list[HashPolicy]) -> Iterator[HashPolicy]:
    """``policies``, in which ``SourceIP`` is the client's address if a gateway has passed it on."""
    for count, each in enumerate(policies, 1):
        if each.source_ip:
            is_last = each.terminal or count == len(policies)
            yield HashPolicy(field="header", field_value=CLIENT_ADDRESS, terminal=is_last)
        yield each
