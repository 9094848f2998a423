"""Response bodies of ``/v1/agent/...``.

Source: fields and their order as Consul 1.8.7 returned them.
"""

from __future__ import annotations

from typing import Final

import msgspec
from typing_extensions import override

from lictor.connect.records import ServiceFields, UpstreamDefinition, recast
from lictor.registry.model.definitions import PROXY_KINDS, ProxyDefinition
from lictor.registry.model.records import (
    Connect,
    HealthCheck,
    Locality,
    NodeService,
    Proxy,
    Record,
    ServiceAddress,
    ServicePort,
    Weights,
)


class AgentService(ServiceFields, frozen=True, kw_only=True):
    """An instance of this agent."""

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
    proxy: ProxyDefinition | None = None
    connect: Connect | None = None
    locality: Locality | None = None
    node_locality: Locality | None = None
    """Ours. Set only when a single proxy is requested, which inherits it if it has none."""
    datacenter: str = ""


class EmptyCheckDefinition(Record, frozen=True, kw_only=True):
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


ZERO_DEFINITION: Final = EmptyCheckDefinition(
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
    definition: EmptyCheckDefinition
    create_index: int
    modify_index: int


class LocalHealth(Record, frozen=True, kw_only=True):
    """The health of one instance of this agent."""

    aggregated_status: str
    service: AgentService
    checks: tuple[LocalHealthCheck, ...]


def agent_service(record: NodeService, datacenter: str = "") -> AgentService:
    """``record`` as the agent API returns it; only proxies have a ``Proxy`` field."""
    return recast(
        record,
        AgentService,
        service=record.name,
        tags=record.tags or (),
        meta=record.meta or {},
        tagged_addresses=record.tagged_addresses or None,
        proxy=_proxy(record.proxy) if record.kind in PROXY_KINDS else None,
        connect=record.connect if record.connect.native else None,
        datacenter=datacenter,
    )


def _proxy(proxy: Proxy) -> ProxyDefinition:
    return recast(
        proxy,
        ProxyDefinition,
        upstreams=tuple(recast(each, UpstreamDefinition) for each in proxy.upstreams) or None,
        envoy_extensions=proxy.envoy_extensions or None,
    )


def local_health_check(check: HealthCheck) -> LocalHealthCheck:
    """``check`` as local health shows it."""
    return recast(
        check, LocalHealthCheck, type="", definition=ZERO_DEFINITION, create_index=0, modify_index=0
    )


class AgentMember(Record, frozen=True, kw_only=True):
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
