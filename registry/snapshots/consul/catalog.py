"""Import of nodes, service instances and checks, and of the services' virtual IPs."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.registry.compat import durations
from lictor.registry.model.commands.mesh import EnableEntryVirtualIPs
from lictor.registry.model.records import (
    AccessLogs,
    HealthCheck,
    Node,
    NodeCoordinate,
    NodeService,
    ServiceInstance,
    TransparentProxy,
    VirtualAddress,
)
from lictor.registry.queries.handlers.catalog_rows import VIRTUAL_TAG
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.mesh import virtual_ips
from lictor.registry.state.store import State, Transaction

from .fields import Fields, Fitted, Raw, fit, incomplete, left_out, present, scope_problems, texts

_NON_NODE_FIELDS: Final = frozenset({"Service", "Check", "Checks", "SkipNodeUpdate", "Token"})
_DERIVED: Final = frozenset(
    {
        "CentrallyConfigured",
        "IngressHosts",
        "LocallyRegisteredAsSidecar",
        "MutualTLSMode",
        "SidecarService",
    }
)
"""The fields of an instance that Consul fills in from its agent or from config entries."""


class CatalogImporter:
    """Imports the catalog. Consul repeats a node with each of its instances and checks."""

    def __init__(self, state: State, losses: list[Loss]) -> None:
        self._state = state
        self._losses = losses
        self._nodes: dict[tuple[str, ...], list[str]] = {}
        """By name and scope: why the node is left out; empty if it is imported."""
        self._addresses: list[VirtualAddress] = []

    def registration(self, raw: Raw) -> None:
        """A node, and at most one instance or check of it."""
        entity = texts(raw)
        name, scope = entity["Node"], scope_problems(entity)
        key = (name.lower(), *scope)  # names are unique only within a peer or a partition
        if key not in self._nodes:
            self._nodes[key] = self._node(entity)
        if entity["Service"] is not None:
            self._service(name, entity["Service"], self._nodes[key])
        for check in (entity["Check"], *(entity["Checks"] or ())):
            if check is not None:
                self._check(name, check, self._nodes[key])

    def _node(self, entity: Fields) -> list[str]:
        entity["Meta"] = entity.pop("NodeMeta")
        fitted = fit(entity, Node, ignored=_NON_NODE_FIELDS)
        if fitted.foreign:
            self._losses.append(Loss("node", entity["Node"], left_out(fitted.foreign)))
            return fitted.foreign
        if fitted.unknown:
            self._losses.append(Loss("node", entity["Node"], incomplete(fitted.unknown)))
        node = msgspec.convert(fitted.fields, Node)
        self._state.nodes.extend([replace(node, locality=node.locality or None)])
        return []

    def _service(self, node: str, stored: Fields, node_problems: list[str]) -> None:
        name, fitted = f"{node}/{stored['ID']}", fit_service(stored)
        if problems := node_problems or fitted.foreign:
            self._losses.append(Loss("service instance", name, left_out(problems)))
            return
        service = service_of(fitted.fields)
        if (node.lower(), service.id) in self._state.services.rows:
            return
        if problems := fitted.removed + fitted.unknown:
            widens = any(each.startswith(("Proxy.", "Connect.")) for each in fitted.unknown)
            self._losses.append(Loss("service instance", name, incomplete(problems), widens))
        self._state.services.extend([ServiceInstance(node=node, service=service)])

    def _check(self, node: str, stored: Fields, node_problems: list[str]) -> None:
        name, instance = f"{node}/{stored['CheckID']}", stored["ServiceID"]
        fitted = fit(stored, HealthCheck, ignored=("LastCheckStartTime",))
        problems = node_problems or fitted.foreign
        if not problems and instance and (node.lower(), instance) not in self._state.services.rows:
            problems = ["its service instance is not imported"]
        if problems:
            self._losses.append(Loss("health check", name, left_out(problems)))
        elif (node.lower(), stored["CheckID"]) not in self._state.checks.rows:
            if fitted.unknown:
                self._losses.append(Loss("health check", name, incomplete(fitted.unknown)))
            self._state.checks.extend([_check_of(fitted.fields)])

    def coordinates(self, raw: list[Any]) -> None:
        """A batch of coordinates. Those of a node that is left out are no further loss."""
        own = [each for each in texts(raw) if not scope_problems(each)]
        self._state.coordinates.extend(msgspec.convert(own, list[NodeCoordinate]))

    def virtual_ip(self, raw: Raw) -> None:
        """A service's virtual IP, which Consul stores as an offset into the network."""
        stored = texts(raw)
        owner = stored["Service"]
        service = owner.get("ServiceName", owner)  # the name alone before Consul 1.13
        manual = tuple(stored.get("ManualIPs") or ())
        if problems := scope_problems({**service, "PeerName": owner.get("Peer")}):
            if manual:
                self._losses.append(Loss("manual virtual IP", service["Name"], left_out(problems)))
            return
        offset = int.from_bytes((raw[b"IP"] or b"")[-4:], "big") % virtual_ips.NETWORK.num_addresses
        row = {
            "Service": service["Name"].lower(),
            "Address": str(IPv4Address(int(virtual_ips.NETWORK[0]) + offset)),
            "Manual": manual,
            "CreateIndex": stored.get("CreateIndex") or self._state.index,
            "ModifyIndex": stored.get("ModifyIndex") or self._state.index,
        }
        self._addresses.append(msgspec.convert(row, VirtualAddress))

    def finish(self) -> None:
        """Assign the virtual IPs that writes would; call it after the config entries."""
        state, table = self._state, self._state.virtual_addresses
        for row in self._addresses:
            if row.service not in table.rows and not table.count("address", row.address):
                table.extend([row])
        if self._addresses:
            virtual_ips.enable_for_entries(Transaction(state), EnableEntryVirtualIPs(any_mode=True))
        else:
            virtual_ips.follow(Transaction(state), virtual_ips.candidates(state))
        for row in self._addresses:
            retained = table.rows.get(row.service)
            if row.manual and (retained is None or retained.manual != row.manual):
                problem = (
                    f"{', '.join(row.manual)} must be assigned again, because the service has"
                    " neither a proxy nor a routing entry"
                )
                self._losses.append(Loss("manual virtual IP", row.service, left_out([problem])))


def fit_service(stored: Fields) -> Fitted:
    """The fields of an instance that were registered, and that Lictor has a place for."""
    proxy = stored["Proxy"]
    upstreams = proxy.get("Upstreams") or ()
    proxy["Upstreams"] = [each for each in upstreams if not each.get("CentrallyConfigured")]
    return fit(stored, NodeService, ignored=_DERIVED)


def service_of(fields: Fields) -> NodeService:
    """An instance in the form that a registration stores."""
    stored: Fields = {"Tags": None, "Meta": None, **present(fields)}
    for upstream in stored["Proxy"].get("Upstreams", ()):
        upstream.setdefault("Config", None)
    service = msgspec.convert(stored, NodeService)
    proxy, tagged = service.proxy, service.tagged_addresses
    if proxy.transparent_proxy == TransparentProxy():
        proxy = replace(proxy, transparent_proxy=None)
    if proxy.access_logs == AccessLogs():
        proxy = replace(proxy, access_logs=None)
    if tagged:  # a read adds the virtual IP
        tagged = {tag: at for tag, at in tagged.items() if tag.partition(":")[0] != VIRTUAL_TAG}
    return replace(
        service, proxy=proxy, tagged_addresses=tagged or None, locality=service.locality or None
    )


def _check_of(fields: Fields) -> HealthCheck:
    stored = {"ServiceTags": None, "Definition": {}, **present(fields)}
    definition = stored["Definition"]
    for name in ("Interval", "Timeout", "DeregisterCriticalServiceAfter"):
        if nanoseconds := definition.pop(name, 0):
            definition[name] = durations.format_ns(nanoseconds)
    return msgspec.convert(stored, HealthCheck)
