"""Response bodies of ``/v1/agent/...``.

Source: fields and their order as Consul 1.8.7 returned them.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from typing_extensions import override

from lictor.registry.model.definitions import PROXY_KINDS
from lictor.registry.model.records import (
    AccessLogs,
    Connect,
    EnvoyExtension,
    HealthCheck,
    Locality,
    MeshGateway,
    NodeService,
    Proxy,
    Record,
    ServiceAddress,
    ServicePort,
    TransparentProxy,
    Upstream,
    Weights,
)


class AgentUpstream(Record, frozen=True, kw_only=True):
    """An upstream; unlike in the catalog, empty fields are omitted."""

    destination_type: str = ""
    destination_namespace: str = ""
    destination_name: str
    datacenter: str = ""
    local_bind_address: str = ""
    local_bind_port: int = 0
    local_bind_socket_path: str = ""
    local_bind_socket_mode: str = ""
    config: dict[str, Any] | None = None
    mesh_gateway: MeshGateway


class AgentExposePath(Record, frozen=True, kw_only=True):
    """An exposed path."""

    listener_port: int = 0
    path: str = ""
    local_path_port: int = 0
    protocol: str = ""
    parsed_from_check: bool


class AgentExpose(Record, frozen=True, kw_only=True):
    """Exposed paths."""

    checks: bool = False
    paths: tuple[AgentExposePath, ...] = ()


class AgentProxy(Record, frozen=True, kw_only=True):
    """The proxy configuration of a local service."""

    destination_service_name: str = ""
    destination_service_id: str = ""
    local_service_address: str = ""
    local_service_port: int = 0
    local_service_socket_path: str = ""
    mode: str = ""
    transparent_proxy: TransparentProxy | None = None
    config: dict[str, Any] | None = None
    upstreams: tuple[AgentUpstream, ...] = ()
    mesh_gateway: MeshGateway
    expose: AgentExpose
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    access_logs: AccessLogs | None = None


class AgentService(Record, frozen=True, kw_only=True):
    """An instance of this agent."""

    kind: str = ""
    id: str
    service: str
    tags: tuple[str, ...]
    meta: dict[str, str]
    port: int
    ports: tuple[ServicePort, ...] = ()
    address: str
    socket_path: str = ""
    tagged_addresses: dict[str, ServiceAddress] | None = None
    weights: Weights
    enable_tag_override: bool
    content_hash: str = ""
    """Set only when a single instance is requested; see :mod:`.content_hash`."""
    proxy: AgentProxy | None = None
    connect: Connect | None = None
    locality: Locality | None = None
    node_locality: Locality | None = None
    """Ours. Set only when a single proxy is requested, which inherits it if it has none."""
    datacenter: str = ""


class ZeroDefinition(Record, frozen=True, kw_only=True):
    """The empty check definition in a local health response."""

    interval: str
    timeout: str
    deregister_critical_service_after: str
    http: str
    header: None
    method: str
    body: str
    tls_skip_verify: bool
    tcp: str


ZERO_DEFINITION: Final = ZeroDefinition(
    interval="0s",
    timeout="0s",
    deregister_critical_service_after="0s",
    http="",
    header=None,
    method="",
    body="",
    tls_skip_verify=False,
    tcp="",
)


class LocalHealthCheck(Record, frozen=True, kw_only=True):
    """A check in local health: without its type; no tags are ``null``."""

    node: str
    check_id: str = msgspec.field(name="CheckID")
    name: str
    status: str
    notes: str
    output: str
    service_id: str
    service_name: str
    service_tags: tuple[str, ...] | None
    type: str
    definition: ZeroDefinition
    create_index: int
    modify_index: int


class LocalHealth(Record, frozen=True, kw_only=True):
    """The health of one instance of this agent."""

    aggregated_status: str
    service: AgentService
    checks: tuple[LocalHealthCheck, ...]


def agent_service(record: NodeService, datacenter: str = "") -> AgentService:
    """``record`` as the agent API returns it; only proxies have a ``Proxy`` field."""
    return AgentService(
        kind=record.kind,
        id=record.id,
        service=record.name,
        tags=record.tags or (),
        meta=record.meta or {},
        port=record.port,
        ports=record.ports,
        address=record.address,
        socket_path=record.socket_path,
        tagged_addresses=record.tagged_addresses or None,
        weights=record.weights,
        enable_tag_override=record.enable_tag_override,
        proxy=_proxy(record.proxy) if record.kind in PROXY_KINDS else None,
        connect=record.connect if record.connect.native else None,
        locality=record.locality,
        datacenter=datacenter,
    )


def _proxy(proxy: Proxy) -> AgentProxy:
    expose = AgentExpose(
        checks=proxy.expose.checks,
        paths=tuple(
            AgentExposePath(
                listener_port=path.listener_port,
                path=path.path,
                local_path_port=path.local_path_port,
                protocol=path.protocol,
                parsed_from_check=path.parsed_from_check,
            )
            for path in proxy.expose.paths
        ),
    )
    return AgentProxy(
        destination_service_name=proxy.destination_service_name,
        destination_service_id=proxy.destination_service_id,
        local_service_address=proxy.local_service_address,
        local_service_port=proxy.local_service_port,
        local_service_socket_path=proxy.local_service_socket_path,
        mode=proxy.mode,
        transparent_proxy=proxy.transparent_proxy,
        config=proxy.config,
        upstreams=tuple(_upstream(each) for each in proxy.upstreams),
        mesh_gateway=proxy.mesh_gateway,
        expose=expose,
        envoy_extensions=proxy.envoy_extensions,
        access_logs=proxy.access_logs,
    )


def _upstream(upstream: Upstream) -> AgentUpstream:
    return AgentUpstream(
        destination_type=upstream.destination_type,
        destination_namespace=upstream.destination_namespace,
        destination_name=upstream.destination_name,
        datacenter=upstream.datacenter,
        local_bind_address=upstream.local_bind_address,
        local_bind_port=upstream.local_bind_port,
        local_bind_socket_path=upstream.local_bind_socket_path,
        local_bind_socket_mode=upstream.local_bind_socket_mode,
        config=upstream.config,
        mesh_gateway=upstream.mesh_gateway,
    )


def local_health_check(check: HealthCheck) -> LocalHealthCheck:
    """``check`` as local health shows it."""
    return LocalHealthCheck(
        node=check.node,
        check_id=check.check_id,
        name=check.name,
        status=check.status,
        notes=check.notes,
        output=check.output,
        service_id=check.service_id,
        service_name=check.service_name,
        service_tags=check.service_tags,
        type="",
        definition=ZERO_DEFINITION,
        create_index=0,
        modify_index=0,
    )


class ShownMember(Record, frozen=True, kw_only=True):
    """A member as ``/v1/agent/members`` shows it."""

    name: str
    addr: str
    port: int
    tags: dict[str, str]
    status: int
    protocol_min: int
    protocol_max: int
    protocol_cur: int
    delegate_min: int
    delegate_max: int
    delegate_cur: int


class Leaf(Record, frozen=True, kw_only=True):
    """A leaf certificate with its private key, which only this agent and the service have."""

    serial_number: str
    cert_pem: str = msgspec.field(name="CertPEM")
    private_key_pem: str = msgspec.field(name="PrivateKeyPEM")
    service: str
    service_uri: str = msgspec.field(name="ServiceURI")
    valid_after: str
    valid_before: str
    create_index: int
    modify_index: int

    @override
    def __repr__(self) -> str:
        return f"Leaf(service={self.service!r}, serial_number={self.serial_number!r})"
