"""The fields of agent API responses that a proxy uses."""

from __future__ import annotations

from typing import Any

import msgspec

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import (
    AccessLogs,
    EnvoyExtension,
    ExternalDestination,
    RateLimits,
    TransparentProxy,
)
from lictor.connect.discovery.tracing import Tracing
from lictor.connect.discovery.traffic_entries import PrioritizeByLocality
from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.intentions.match import DEFAULT_NS
from lictor.connect.intentions.permissions import Permission
from lictor.connect.records import (
    AddressDefinition,
    Expose,
    ExposePath,
    Locality,
    MeshGateway,
    Record,
    ServiceFields,
    UpstreamDefinition,
)


class ProxySettings(Record, frozen=True, kw_only=True):
    """The settings that a registration and the two kinds of defaults have in common."""

    mode: str = ""
    transparent_proxy: TransparentProxy | None = None
    mutual_tls_mode: str = ""
    mesh_gateway: MeshGateway = MeshGateway()
    expose: Expose = Expose()
    access_logs: AccessLogs | None = None
    envoy_extensions: tuple[EnvoyExtension, ...] | None = None


class AgentProxy(ProxySettings, frozen=True, kw_only=True):
    """The ``Proxy`` block of a registration."""

    destination_service_name: str = ""
    destination_service_id: str = ""
    local_service_address: str = ""
    local_service_port: int = 0
    local_service_socket_path: str = ""
    config: dict[str, Any] | None = None
    upstreams: tuple[UpstreamDefinition, ...] | None = None


class AgentService(ServiceFields, frozen=True, kw_only=True):
    """A service registration."""

    service: str = ""
    address: str = ""
    port: int = 0
    meta: dict[str, str] | None = None
    proxy: AgentProxy | None = None
    locality: Locality | None = None
    node_locality: Locality | None = None
    socket_path: str = ""
    tagged_addresses: dict[str, AddressDefinition] | None = None


class ServiceDefaultsEntry(ProxySettings, frozen=True, kw_only=True):
    """A ``service-defaults`` entry."""

    protocol: str = ""
    meta: dict[str, str] | None = None
    destination: ExternalDestination | None = None
    upstream_config: dict[str, Any] | None = None
    max_inbound_connections: int = 0
    local_connect_timeout_ms: int = 0
    local_request_timeout_ms: int = 0
    balance_inbound_connections: str = ""
    rate_limits: RateLimits = RateLimits()
    max_request_headers_kb: int = msgspec.field(name="MaxRequestHeadersKB", default=0)


class ProxyDefaultsEntry(ProxySettings, frozen=True, kw_only=True):
    """The ``proxy-defaults`` entry."""

    config: dict[str, Any] | None = None
    prioritize_by_locality: PrioritizeByLocality | None = None
    tracing: Tracing | None = None


class CARoot(Record, frozen=True, kw_only=True):
    """A CA root."""

    root_cert: str
    external_trust_domain: str = ""
    connection_epoch: int = 0


class CARoots(Record, frozen=True, kw_only=True):
    """The trust domain and its CA roots."""

    trust_domain: str
    roots: tuple[CARoot, ...] | None = None
    other_trust_domains: tuple[str, ...] = ()
    first_trust_domain: str = ""
    migrated_from_consul: bool = False

    @property
    def connection_epoch(self) -> int:
        """The lowest of the trust domain's roots, which rises only as older ones are retired."""
        domain = self.trust_domain.removesuffix(".consul")
        own = (each for each in self.roots or () if each.external_trust_domain == domain)
        return min((each.connection_epoch for each in own), default=0)


class LeafCert(Record, frozen=True, kw_only=True):
    """A leaf certificate with its key."""

    serial_number: str
    cert_pem: str = msgspec.field(name="CertPEM")
    private_key_pem: str = msgspec.field(name="PrivateKeyPEM")
    service_uri: str = msgspec.field(name="ServiceURI")
    valid_after: str
    valid_before: str


class IntentionEntry(Record, frozen=True, kw_only=True):
    """An intention."""

    id: str = ""
    source_name: str
    destination_name: str
    source_ns: str = DEFAULT_NS
    destination_ns: str = DEFAULT_NS
    action: str = ""
    permissions: tuple[Permission, ...] | None = None
    jwt: JWTRequirement | None = msgspec.field(name="JWT", default=None)


class TopologyUpstream(Record, frozen=True, kw_only=True):
    """A service that another may call."""

    name: str
    instance_count: int = 0


class Topology(Record, frozen=True, kw_only=True):
    """The topology of a service."""

    upstreams: tuple[TopologyUpstream, ...] | None = None


class GatewayLink(Record, frozen=True, kw_only=True):
    """A service behind an ingress or terminating gateway."""

    service: TopologyUpstream
    port: int = 0
    from_wildcard: bool = False


class ExposedChecks(Record, frozen=True, kw_only=True):
    """The checks that the agent runs through a proxy."""

    paths: tuple[ExposePath, ...] = ()
    agent_address: str = ""


class ChainResponse(Record, frozen=True, kw_only=True):
    """A discovery chain."""

    chain: Chain


class InstanceNode(Record, frozen=True, kw_only=True):
    """The node of an instance."""

    node: str = ""
    address: str = ""
    datacenter: str = ""
    locality: Locality | None = None
    tagged_addresses: dict[str, str] | None = None


class InstanceWeights(Record, frozen=True, kw_only=True):
    """The weights of an instance."""

    passing: int = 1
    warning: int = 1


class InstanceProxy(Record, frozen=True, kw_only=True):
    """The ``Proxy`` block of another instance."""

    destination_service_name: str = ""
    transparent_proxy: TransparentProxy | None = None


class InstanceService(ServiceFields, frozen=True, kw_only=True):
    """The service part of a health result."""

    service: str = ""
    address: str = ""
    port: int = 0
    weights: InstanceWeights = InstanceWeights()
    proxy: InstanceProxy | None = None
    tagged_addresses: dict[str, AddressDefinition] | None = None
    locality: Locality | None = None


class InstanceCheck(Record, frozen=True, kw_only=True):
    """A health check of an instance."""

    status: str = ""
    check_id: str = msgspec.field(name="CheckID", default="")


class ServiceEntry(Record, frozen=True, kw_only=True):
    """An instance with its node and checks."""

    node: InstanceNode
    service: InstanceService
    checks: tuple[InstanceCheck, ...] | None = None


class QueryResult(Record, frozen=True, kw_only=True):
    """The result of a prepared query."""

    nodes: tuple[ServiceEntry, ...] | None = None
    datacenter: str = ""
