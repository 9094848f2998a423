"""Response shapes that join or flatten records."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from .records import (
    CARoot,
    CheckServiceNode,
    Connect,
    HealthCheck,
    Locality,
    Node,
    NodeService,
    Proxy,
    Record,
    ServiceAddress,
    ServicePort,
    Weights,
)


class KeyMatch(Record, frozen=True, kw_only=True):
    """A key that a search found."""

    key: str
    excerpt: str
    """The value around the match; its start if only the key matches."""


class KeySearch(Record, frozen=True, kw_only=True):
    """A part of the result of a search, in key order."""

    matches: tuple[KeyMatch, ...]
    next: str
    """The key at which the search continues; empty at the end."""


RENEWAL_SPREAD: Final = 30.0
"""Seconds within which agents renew their leaves after a change of the root or trust domain."""


class CARoots(Record, frozen=True, kw_only=True):
    """The CA root certificates (``/v1/connect/ca/roots``), by ID."""

    active_root_id: str
    """Empty until the CA is initialized."""
    trust_domain: str
    roots: tuple[CARoot, ...]
    other_trust_domains: tuple[str, ...] = ()
    """While the trust domain changes: the others whose services are accepted."""
    first_trust_domain: str = ""
    """If it has changed: the original one, which stays in the names of Envoy's clusters."""


class IssuedLeaf(Record, frozen=True, kw_only=True):
    """A leaf certificate that the CA has signed."""

    serial_number: str
    """Colon-joined hex."""
    cert_pem: str = msgspec.field(name="CertPEM")
    """The leaf, followed by the intermediates that chain it to older roots."""
    service: str = ""
    service_uri: str = msgspec.field(name="ServiceURI", default="")
    agent: str = ""
    agent_uri: str = msgspec.field(name="AgentURI", default="")
    valid_after: str
    valid_before: str
    root_id: str
    """The root that signed it."""
    not_before: int
    """Seconds since the Unix epoch, as is ``not_after``."""
    not_after: int
    create_index: int
    modify_index: int


class CatalogService(Record, frozen=True, kw_only=True):
    """An instance and its node in one flat object (``/v1/catalog/service``)."""

    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: dict[str, str] | None
    node_meta: dict[str, str] | None
    service_kind: str
    service_id: str
    service_name: str
    service_tags: tuple[str, ...]
    service_address: str
    service_tagged_addresses: dict[str, ServiceAddress] | None = None
    service_weights: Weights
    service_meta: dict[str, str]
    service_port: int
    service_ports: tuple[ServicePort, ...] = ()
    service_socket_path: str = ""
    service_enable_tag_override: bool
    service_proxy: Proxy
    service_connect: Connect
    service_locality: Locality | None = None
    create_index: int
    modify_index: int


class NodeWithServices(Record, frozen=True, kw_only=True):
    """A node and its instances by id (``/v1/catalog/node``)."""

    node: Node
    services: dict[str, NodeService]


class NodeServiceList(Record, frozen=True, kw_only=True):
    """A node and its instances as a list (``/v1/catalog/node-services``)."""

    node: Node | None
    services: tuple[NodeService, ...] | None


class Usage(Record, frozen=True, kw_only=True):
    """The usage counts of one datacenter's catalog."""

    nodes: int
    services: int
    service_instances: int
    connect_service_instances: dict[str, int]
    """By kind."""
    billable_service_instances: int
    """Consul's term for instances other than proxies, gateways and the servers."""


class NodeDump(Record, frozen=True, kw_only=True):
    """A node with its services and checks (``/v1/internal/ui/nodes``)."""

    id: str
    node: str
    address: str
    tagged_addresses: dict[str, str] | None
    meta: dict[str, str] | None
    locality: Locality | None = None
    services: tuple[NodeService, ...]
    checks: tuple[HealthCheck, ...]


class Neighbour(Record, frozen=True, kw_only=True):
    """An upstream or downstream of a service, with the intention decision for it."""

    name: str
    source: str
    """How the link is known, such as ``proxy-registration``."""
    allowed: bool
    has_permissions: bool
    has_exact: bool
    """Whether the deciding intention names both services, without a wildcard."""
    transparent: bool
    instances: tuple[CheckServiceNode, ...]


class Topology(Record, frozen=True, kw_only=True):
    """The upstreams and downstreams of a service, by name."""

    service: str
    """In its registered letter case."""
    protocol: str
    transparent: bool
    """Whether it has proxies, and all are transparent."""
    upstreams: tuple[Neighbour, ...]
    downstreams: tuple[Neighbour, ...]
    filtered: bool = False
    """Whether ACLs filtered the result."""


class OperationFailed(Record, frozen=True, kw_only=True):
    """The error of one transaction operation (``/v1/txn``)."""

    op_index: int
    what: str


class Settled(Record, frozen=True, kw_only=True):
    """The outcome of a transaction: its results, each keyed by record kind, or its errors."""

    results: tuple[dict[str, Any], ...] | None
    errors: tuple[OperationFailed, ...] | None


def catalog_service(node: Node, service: NodeService) -> CatalogService:
    """``service`` on ``node``, flattened."""
    return CatalogService(
        id=node.id,
        node=node.name,
        address=node.address,
        datacenter=node.datacenter,
        tagged_addresses=node.tagged_addresses,
        node_meta=node.meta,
        service_kind=service.kind,
        service_id=service.id,
        service_name=service.name,
        service_tags=service.tags or (),
        service_address=service.address,
        service_tagged_addresses=service.tagged_addresses or None,
        service_weights=service.weights,
        service_meta=service.meta or {},
        service_port=service.port,
        service_ports=service.ports,
        service_socket_path=service.socket_path,
        service_enable_tag_override=service.enable_tag_override,
        service_proxy=service.proxy,
        service_connect=service.connect,
        service_locality=service.locality,
        create_index=service.create_index,
        modify_index=service.modify_index,
    )


def listed_service(service: NodeService) -> NodeService:
    """``service`` as lists show it: no tags are an empty list, never ``null``."""
    return service if service.tags is not None else msgspec.structs.replace(service, tags=())


def listed_check(check: HealthCheck) -> HealthCheck:
    """``check`` as lists show it: no tags are an empty list, never ``null``."""
    if check.service_tags is not None:
        return check
    return msgspec.structs.replace(check, service_tags=())


__all__ = [
    "CatalogService",
    "CheckServiceNode",
    "NodeDump",
    "NodeServiceList",
    "NodeWithServices",
    "OperationFailed",
    "Settled",
    "catalog_service",
    "listed_check",
    "listed_service",
]
