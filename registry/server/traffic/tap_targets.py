"""The instances that a tap follows, and the proxy of each, according to the catalog. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import nsmallest
from typing import Final, NamedTuple

from lictor.connect.records import OUTBOUND_ONLY
from lictor.registry.model.records import ServiceInstance
from lictor.registry.model.tap import TapSpec
from lictor.registry.state.mesh_config import TERMINATING, gateways_of
from lictor.registry.state.store import State
from lictor.registry.state.view import View

MAX_TARGETS: Final = 100

_UNSUPPORTED: Final = {
    "": "it has no sidecar that accepts requests",
    "connect-proxy": "it is a sidecar; tap the service that it acts for",
    "mesh-gateway": "a mesh gateway forwards only encrypted traffic",
}
"""By the kind of an instance."""
_GATEWAY: Final = "a gateway makes no calls of its own; tap what it receives"
_NATIVE: Final = "it is a native service, without a proxy"


class ProxyName(NamedTuple):
    """A proxy as it names itself in a report. Only the service is authorized."""

    node: str
    id: str
    service: str


class Target(NamedTuple):
    """One instance. Those that can be tapped sort first."""

    unsupported: str
    """Why it cannot be tapped; empty if it can."""
    instance: str
    proxy: ProxyName
    version: str = ""
    """That of the instance, if it receives the tapped requests."""


def find_targets(state: State, spec: TapSpec) -> tuple[list[Target], int]:
    """The first :data:`MAX_TARGETS` targets of ``spec``, and the number of the others."""
    found = [it for it in _targets(View(state), spec) if spec.instance in {"", it.instance}]
    return nsmallest(MAX_TARGETS, found), max(0, len(found) - MAX_TARGETS)


def _targets(view: View, spec: TapSpec) -> Iterator[Target]:
    """Names must be equal: the catalog ignores their case, but ACLs do not."""
    services, name = view.state.services, spec.service
    proxied, outgoing = set(), spec.filter.outgoing
    for row in view.by(services, "connect", name.lower()):
        proxy = row.service.proxy
        is_job = OUTBOUND_ONLY in (row.service.meta or ())
        if proxy.destination_service_name == name and (outgoing or not is_job):
            proxied.add((row.node, proxy.destination_service_id))
            instance = proxy.destination_service_id or row.service.id
            version = "" if outgoing else _version(view.state, row)
            yield Target("", instance, ProxyName(row.node, row.service.id, name), version)
    is_called = not outgoing and spec.filter.destination in {"", name}
    gateways = gateways_of(view, name, TERMINATING) if is_called else []
    for gateway in gateways:
        for row in view.by(services, "name", gateway.lower()):
            if (service := row.service).kind == TERMINATING:
                yield Target("", service.id, ProxyName(row.node, service.id, service.name))
    for row in view.by(services, "name", name.lower()):
        service = row.service
        is_covered = gateways or {(row.node, service.id), (row.node, "")} & proxied
        if service.name == name and (service.kind or service.connect.native or not is_covered):
            reason = _NATIVE if service.connect.native else _UNSUPPORTED.get(service.kind, "")
            reason = reason or (_GATEWAY if outgoing else "")
            yield Target(reason, service.id, ProxyName(row.node, service.id, name))


def _version(state: State, sidecar: ServiceInstance) -> str:
    """Subsets select by the sidecar's ``Meta``, so that comes before the instance's."""
    proxy = sidecar.service.proxy
    meta = sidecar.service.meta or {}
    row = state.services.rows.get((sidecar.node.lower(), proxy.destination_service_id))
    if row is not None and row.service.name == proxy.destination_service_name:
        meta = (row.service.meta or {}) | meta
    return meta.get("version", "")
