"""Which page of the HTTP reference has each route, and where each object is described."""

from __future__ import annotations

import re
from collections import Counter
from functools import cache
from typing import Any

from lictor.connect.discovery.config_entries import AnyEntry
from lictor.connect.listener_claims import ListenerClaim
from lictor.connect.traffic.telemetry import ProxyReport
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.api.txn import StepBody
from lictor.registry.http.routing.routes import Route, Router
from lictor.registry.model.records import ServiceIntentions

from . import definitions
from .fields import fields_of, objects_in, objects_of, reachable
from .markup import Place

_PREFIXES = {
    "kv": ("kv",),
    "session": ("session",),
    "health": ("health", "maintenance"),
    "catalog": ("catalog",),
    "txn": ("txn",),
    "coordinate": ("coordinate",),
    "agent": (
        "agent/service",
        "agent/check",
        "agent/health",
        "agent",
        "version",
        "releases",
        "ready",
    ),
    "query": ("query",),
    "event": ("event",),
    "acl": ("acl/bootstrap", "acl/token", "acl/polic", "acl/role", "acl/templated", "acl"),
    "login": ("acl/log", "acl/auth-method", "acl/binding-rule"),
    "config": ("config", "discovery-chain", "exported-services", "apply"),
    "intentions": ("connect/intentions", "intentions", "flows"),
    "connect": ("connect/ca", "agent/connect", "mesh-root"),
    "proxies": (
        "traffic",
        "tap",
        "proxies",
        "xds",
        "listeners",
        "exposed-checks",
        "mesh-addresses",
    ),
    "status": ("status",),
    "operator": ("operator", "rotation"),
    "hosts": ("host", "hosts", "invitations"),
    "snapshot": ("snapshot",),
    "federation": ("federation", "datacenters"),
    "migration": ("migration",),
    "history": ("history", "undelete", "rollback", "stream", "audit"),
    "diagnostics": ("doctor", "top", "quota", "dns", "/debug", "openapi"),
    "internal": ("internal",),
}
"""The paths of each page, after ``/v1/`` or ``/v1/lictor/``. The longest prefix wins.

The last page also gets the routes that match none. An object is described on the first page that
needs it.
"""

_BODIES = {
    "PUT /v1/txn": list[StepBody],
    "PUT /v1/config": AnyEntry,
    "PUT /v1/lictor/listeners": ListenerClaim,
    "PUT /v1/lictor/proxies": ProxyReport,
    "POST /v1/lictor/intentions/plan": list[ServiceIntentions],
}
"""What the handlers decode whose routes declare a looser type."""

_TITLES = {
    "chain.Node": "Chain node",
    "partitioned_chain.PartitionedChain": "Chain",
    "partitioned_chain.PartitionedTarget": "Target",
    "records.CheckDefinition": "External check",
    "records.CheckServiceNode": "Instance with health",
    "records.NodeService": "Instance",
    "records.KVEntry": "Key entry",
    "responses.AgentService": "Local instance",
    "responses.CatalogService": "Catalog instance",
    "responses.Settled": "Transaction result",
    "responses.OperationFailed": "Operation error",
    "responses.NodeDump": "Node details",
    "responses.SelfConfig": "Agent identity",
    "bodies.ServiceBody": "Instance to register",
    "bodies.CheckBody": "Check to register",
    "templated.TemplatedPolicyResponse": "Policy template",
    "permissions.Request": "HTTP request",
    "plan.Change": "Changed flow",
    "acl.ACLToken": "Stored token",
    "acl.ACLPolicy": "Stored policy",
    "acl.ACLRole": "Stored role",
    "txn.NodeBody": "Node of an operation",
    "bodies.AuthMethodBody": "Auth method",
    "general.AutopilotBody": "Autopilot configuration",
    "txn.StepBody": "Operation",
    "txn.KeyBody": "Key operation",
    "txn.NodeStep": "Node operation",
    "txn.ServiceStep": "Service operation",
    "txn.CheckStep": "Check operation",
    "txn.TxnReadResponse": "Read-only result",
    "losses.Report": "Restore report",
    "replication.Changes": "Replaced records",
    "breakdown.Breakdown": "Traffic by subset or route",
    "breakdown.BreakdownRow": "Traffic row",
    "telemetry.Edge": "Traffic",
    "telemetry.EdgeCount": "Traffic count",
}
"""For the structs whose names, split into words, would not tell a reader what they are."""


def heading(route: Route) -> str:
    return f"{route.method} {route.path}"


def body_of(route: Route) -> Any:
    return _BODIES.get(heading(route), route.body)


def title_of(struct: type) -> str:
    """What the manual calls an object."""
    if title := _TITLES.get(f"{struct.__module__.rpartition('.')[2]}.{struct.__name__}"):
        return title
    name = struct.__name__.removesuffix("Response").replace("Body", "Request")
    first, *others = re.findall(r"[A-Z]+(?![a-z])|[A-Z][a-z]+", name)
    return " ".join([first, *(word if word.isupper() else word.lower() for word in others)])


@cache
def pages() -> dict[str, list[Route]]:
    """The routes of each page, in the order of its prefixes, with Lictor's own after Consul's."""
    by_prefix = {prefix: [] for prefixes in _PREFIXES.values() for prefix in prefixes}
    for route in sorted(Router(GROUPS).rows, key=lambda row: row.since == "lictor"):
        path = route.path.removeprefix("/v1/").removeprefix("lictor/")
        by_prefix[max(filter(path.startswith, by_prefix), key=len, default="internal")].append(
            route
        )
    return {
        f"http/{name}.md": [route for prefix in prefixes for route in by_prefix[prefix]]
        for name, prefixes in _PREFIXES.items()
    }


def routes() -> list[Route]:
    return [route for members in pages().values() for route in members]


def _objects(route: Route) -> list[type]:
    hints = (body_of(route), *route.returns, *route.errors.values())
    return [struct for hint in hints for struct in objects_in(hint)]


@cache
def inputs() -> frozenset[type]:
    """The structs that requests have."""
    return frozenset(reachable(each for route in routes() for each in objects_in(body_of(route))))


@cache
def inline() -> frozenset[type]:
    """The structs whose table is at their route: each is used once, or has a single field."""
    uses = Counter(struct for route in routes() for struct in _objects(route))
    linked = set(definitions.places())
    for struct in reachable(uses):
        linked.update(each for field in fields_of(struct) for each in objects_of(field))
    for route in routes():
        linked.update(each for hint in route.errors.values() for each in objects_in(hint))
        if len(route.returns) > 1:
            linked.update(each for hint in route.returns for each in objects_in(hint))
    return frozenset(it for it in uses.keys() - linked if uses[it] == 1 or len(fields_of(it)) == 1)


@cache
def places() -> dict[type, Place]:
    """Where each struct is described that is not inline."""
    found = dict(definitions.places())
    for page, members in pages().items():
        structs = reachable((each for route in members for each in _objects(route)), known=found)
        found |= {each: Place(page, title_of(each)) for each in structs if each not in inline()}
    return found
