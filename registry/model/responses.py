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
    """A key whose name or value has the text."""
    excerpt: str
    """The value around the match; its start if only the key matches. A private key in it is
    replaced by ``(private key, hidden)``.
    """


class KeySearch(Record, frozen=True, kw_only=True):
    """A part of the result of a search, in key order."""

    matches: tuple[KeyMatch, ...]
    """What this part of the search found, in key order."""
    next: str
    """The key at which the search continues; empty at the end."""


class KeyLock(Record, frozen=True, kw_only=True):
    """A key whose lock is held."""

    key: str
    """The key's name."""
    session: str
    """The ID of the session that holds the lock."""


class KeyLocks(Record, frozen=True, kw_only=True):
    """The locked keys that the token may read."""

    locks: tuple[KeyLock, ...]
    """The first 1,000, in key order."""
    omitted: int
    """How many more there are."""


RENEWAL_SPREAD: Final = 30.0
"""Seconds within which agents renew their leaves after a change of the root or trust domain."""

RENEWAL_PERIOD: Final = RENEWAL_SPREAD + 5.0
"""Seconds after such a change until the new leaves can be expected to be in use."""


class CARoots(Record, frozen=True, kw_only=True):
    """The CA root certificates (``/v1/connect/ca/roots``), by ID."""

    active_root_id: str
    """The ID of the root under which certificates are signed; empty until the CA is initialized."""
    trust_domain: str
    """The host part of every service identity (SPIFFE ID) in the mesh."""
    roots: tuple[CARoot, ...]
    """The roots to trust: the active one, and older ones whose certificates may still be valid."""
    other_trust_domains: tuple[str, ...] = ()
    """While the trust domain changes: the others whose services are accepted."""
    first_trust_domain: str = ""
    """If it has changed: the original one, which stays in the names of Envoy's clusters."""
    migrated_from_consul: bool = False
    """Set once a live migration has started, and by an agent with ``consul_data_dir``. A proxy
    then denies traffic if its registration has an Envoy extension that Lictor does not run.
    """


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
    """Seconds since the Unix epoch, as is ``not_after``. Agents count the time to renew from it.

    The certificate begins earlier, at ``valid_after``.
    """
    not_after: int
    create_index: int
    modify_index: int


class CatalogService(Record, frozen=True, kw_only=True):
    """An instance and its node in one flat object (``/v1/catalog/service``).

    Fields as in :class:`~lictor.registry.model.records.Node`.
    """

    id: str
    """The node's UUID, if it has one."""
    node: str
    """The name of the node that the instance runs on."""
    address: str
    datacenter: str
    tagged_addresses: dict[str, str] | None
    node_meta: dict[str, str] | None
    """The node's own keys and values, which ``?node-meta`` selects by."""
    service_kind: str
    """The kind of proxy or gateway; empty for an ordinary service."""
    service_id: str
    """Identifies the instance on its node."""
    service_name: str
    """The service name that clients look up."""
    service_tags: tuple[str, ...]
    """The labels that ``?tag`` selects by."""
    service_address: str
    """Where clients reach the instance. If it is empty, use ``Address``."""
    service_tagged_addresses: dict[str, ServiceAddress] | None = None
    """Further addresses of the instance, by network."""
    service_weights: Weights
    """Its share of traffic."""
    service_meta: dict[str, str]
    """The keys and values that the instance was registered with."""
    service_port: int
    """The port on which it listens."""
    service_ports: tuple[ServicePort, ...] = ()
    """Its named ports, if it has several."""
    service_socket_path: str = ""
    """Its Unix socket, if it has no port."""
    service_enable_tag_override: bool
    """Whether its agent accepts tags that others change in the catalog."""
    service_proxy: Proxy
    """The settings of a sidecar or a gateway."""
    service_connect: Connect
    """How it joins the service mesh."""
    service_locality: Locality | None = None
    """The region and zone in which it runs."""
    create_index: int
    modify_index: int


class NodeWithServices(Record, frozen=True, kw_only=True):
    """A node and its instances by id (``/v1/catalog/node``)."""

    node: Node
    """The node that was asked for."""
    services: dict[str, NodeService]
    """Its instances, by ID."""


class NodeServiceList(Record, frozen=True, kw_only=True):
    """A node and its instances as a list (``/v1/catalog/node-services``)."""

    node: Node | None
    """The node that was asked for; ``null`` if it is unknown."""
    services: tuple[NodeService, ...] | None
    """The instances on the node."""


class Usage(Record, frozen=True, kw_only=True):
    """The usage counts of one datacenter's catalog."""

    nodes: int
    """How many nodes the catalog has."""
    services: int
    """How many different service names it has."""
    service_instances: int
    """How many instances those have together."""
    connect_service_instances: dict[str, int]
    """How many instances are part of the mesh, by kind."""
    billable_service_instances: int
    """Consul's term for instances other than proxies, gateways and the servers."""


class NodeDump(Record, frozen=True, kw_only=True):
    """A node with its services and checks (``/v1/internal/ui/nodes``).

    Fields as in :class:`~lictor.registry.model.records.Node`.
    """

    id: str
    node: str
    """The node's name, unique in its datacenter."""
    address: str
    tagged_addresses: dict[str, str] | None
    meta: dict[str, str] | None
    locality: Locality | None = None
    services: tuple[NodeService, ...]
    """The instances on the node."""
    checks: tuple[HealthCheck, ...]
    """The checks of the node and of its instances."""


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
    """The position of the operation in the request, from 0."""
    what: str
    """Why it failed."""


class Settled(Record, frozen=True, kw_only=True):
    """The outcome of a transaction: its results, each keyed by record kind, or its errors."""

    results: tuple[dict[str, Any], ...] | None
    """In order, each record that was read or written, under the key ``KV``, ``Node``, ``Service``
    or ``Check``. A delete adds none, and only reads return a key's ``Value``.
    """
    errors: tuple[OperationFailed, ...] | None
    """The operations that failed; ``null`` if the transaction succeeded."""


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


class AutopilotConfiguration(Record, frozen=True, kw_only=True):
    """The autopilot configuration in a response.

    Fields as in :class:`lictor.registry.http.api.operator.general.AutopilotBody`.
    """

    cleanup_dead_servers: bool
    last_contact_threshold: str
    max_trailing_logs: int
    min_quorum: int
    server_stabilization_time: str
    redundancy_zone_tag: str
    disable_upgrade_migration: bool
    upgrade_version_tag: str
    create_index: int
    modify_index: int
