"""Prepared query records.

Source: shapes and rules observed on Consul 1.8.
"""

from __future__ import annotations

from typing import Final

import msgspec

from .records import CheckServiceNode, Record

PREFIX_MATCH: Final = "name_prefix_match"
"""The only template type."""


class QueryTemplate(Record, frozen=True, kw_only=True):
    """Makes a query match every name that starts with its own."""

    type: str
    """``name_prefix_match``, or empty if the query is not a template."""
    regexp: str
    """Matched against the whole name; ``${match(N)}`` gives its groups."""
    remove_empty_tags: bool


class QueryTarget(Record, frozen=True, kw_only=True):
    """A failover target: a peer or a datacenter, never both."""

    peer: str = ""
    datacenter: str = ""


class QueryFailover(Record, frozen=True, kw_only=True):
    """Where to fail over when no local instance qualifies."""

    nearest_n: int = msgspec.field(name="NearestN")
    datacenters: tuple[str, ...] | None
    targets: tuple[QueryTarget, ...] | None = None
    """Replaces the other two fields. Since Consul 1.14."""


class QueryService(Record, frozen=True, kw_only=True):
    """The service and instance filters of a query."""

    service: str
    failover: QueryFailover
    only_passing: bool
    """Also exclude instances with warning checks."""
    ignore_check_ids: tuple[str, ...] | None = msgspec.field(name="IgnoreCheckIDs")
    near: str
    """A node name, ``_agent`` or ``_ip``; empty for no sorting by distance."""
    tags: tuple[str, ...] | None
    """Required tags; ``!tag`` excludes a tag."""
    node_meta: dict[str, str] | None
    service_meta: dict[str, str] | None
    connect: bool
    """Select the service's mesh-capable instances."""
    filter: str = ""
    """An expression as in ``?filter=`` of ``/v1/health/service``. A Lictor extension."""


class QueryDNS(Record, frozen=True, kw_only=True):
    """The DNS options of a query."""

    ttl: str = msgspec.field(name="TTL")
    """A Go duration, or empty for the service's own TTL."""


class PreparedQuery(Record, frozen=True, kw_only=True):
    """A prepared query. Primary key: the ID."""

    id: str
    name: str
    session: str
    """The query is deleted when this session ends; empty for none."""
    token: str
    template: QueryTemplate
    service: QueryService
    dns: QueryDNS
    create_index: int
    modify_index: int


class QueryMatch(Record, frozen=True, kw_only=True):
    """An executed query: its interpolated definition and the instances found."""

    query: PreparedQuery
    nodes: tuple[CheckServiceNode, ...]
    """Unordered."""
    distances: tuple[float, ...] = ()
    """Round-trip seconds to each of ``nodes``, infinite if unknown; empty unless requested.

    The source node itself sorts before all others.
    """
    has_token: bool = False
    """Whether the query has a stored token, which is left out of ``query``."""


def is_named(query: PreparedQuery) -> bool:
    """Whether ACL rules apply to ``query`` by name; true also for a template with no name."""
    return bool(query.name) or is_template(query)


def is_template(query: PreparedQuery) -> bool:
    """Whether ``query`` is a template."""
    return bool(query.template.type)
