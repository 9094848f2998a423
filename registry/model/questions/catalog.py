"""Questions about nodes, services, checks and network coordinates."""

from __future__ import annotations

import msgspec

from .base import Meta, Question


class NameServices(Question, frozen=True, tag="NameServices"):
    """Service names and the union of their tags. Value: a dict."""

    node_meta: Meta = ()


class ServiceInstances(Question, frozen=True, tag="ServiceInstances"):
    """A service's instances regardless of health. Value: a list of ``CatalogService``."""

    name: str
    tags: tuple[str, ...] = ()
    """Required tags, case-insensitive; the empty string is a tag too."""
    node_meta: Meta = ()
    connect: bool = False
    """Return the service's mesh-capable instances instead."""
    merged: bool = False
    """Merge central configuration into proxy registrations."""


class ServiceHealth(Question, frozen=True, tag="ServiceHealth"):
    """A service's instances with their checks. Value: a list of ``CheckServiceNode``."""

    name: str
    tags: tuple[str, ...] = ()
    node_meta: Meta = ()
    connect: bool = False
    ingress: bool = False
    """Return the service's ingress gateways instead."""
    passing: bool = False
    """Only instances whose every check passes."""
    merged: bool = False
    """Merge central configuration into proxy registrations."""


class ListNodes(Question, frozen=True, tag="ListNodes"):
    """All nodes. Value: a list of ``Node``."""

    node_meta: Meta = ()


class ReadVirtualAddress(Question, frozen=True, tag="ReadVirtualAddress"):
    """A service's virtual IP, by case-insensitive name. Value: a string, empty if it has none."""

    service: str


class ReadUsage(Question, frozen=True, tag="ReadUsage"):
    """Catalog usage counts. Value: ``Usage``."""


class ReadNode(Question, frozen=True, tag="ReadNode"):
    """One node by case-insensitive name. Value: ``Node`` or ``None``."""

    node: str


class NodeServices(Question, frozen=True, tag="NodeServices"):
    """A node, by name or UUID, with its instances. Value: ``NodeWithServices`` or ``None``."""

    node: str


class ListNodeServices(Question, frozen=True, tag="ListNodeServices"):
    """Like :class:`NodeServices`, with the instances as a list. Value: ``NodeServiceList``."""

    node: str
    merged: bool = False
    """Merge central configuration into proxy registrations."""


class NodeChecks(Question, frozen=True, tag="NodeChecks"):
    """All checks of a node. Value: a list of ``HealthCheck``."""

    node: str


class ServiceChecks(Question, frozen=True, tag="ServiceChecks"):
    """All checks of a service's instances. Value: a list of ``HealthCheck``."""

    name: str
    node_meta: Meta = ()


class ChecksInState(Question, frozen=True, tag="ChecksInState"):
    """All checks with a status; ``any`` for all. Value: a list of ``HealthCheck``."""

    state: str
    node_meta: Meta = ()


class DumpNodes(Question, frozen=True, tag="DumpNodes"):
    """Every node with its services and checks. Value: a list of ``NodeDump``."""

    overview: bool = False
    """Ask for only the names and statuses, which ``operator:read`` may see."""


class DumpNode(Question, frozen=True, tag="DumpNode"):
    """One node with its services and checks. Value: ``NodeDump`` or ``None``."""

    node: str


class DumpServices(Question, frozen=True, tag="DumpServices"):
    """Every instance with its checks. Value: a list of ``CheckServiceNode``, by node and id."""


class KindInstances(Question, frozen=True, tag="KindInstances"):
    """The instances of one kind, such as ``mesh-gateway``. Value: as :class:`DumpServices`."""

    kind: str


class FindAddress(Question, frozen=True, tag="FindAddress"):
    """Reverse lookup of an IP address. Value: :class:`AddressOwner` or ``None``."""

    address: str


class AddressOwner(msgspec.Struct, frozen=True):
    """The node, or the service on a node, that has an address."""

    node: str
    service: str = ""
    """Empty if the address is the node's."""


class ListCoordinates(Question, frozen=True, tag="ListCoordinates"):
    """The network coordinates of all nodes. Value: a list of ``NodeCoordinate``."""

    segment: str = ""
    """Only this segment; empty for all."""


class ReadCoordinates(Question, frozen=True, tag="ReadCoordinates"):
    """A node's coordinate in each segment. Value: a list of ``NodeCoordinate``, maybe empty."""

    node: str
    segment: str = ""


class ListMaintenance(Question, frozen=True, tag="ListMaintenance"):
    """What is in maintenance. Value: a list of ``MaintenanceEntry``."""

    node: str = ""
    """If given, only what now applies to this node and its instances."""
