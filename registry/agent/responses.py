"""Response bodies of ``/v1/agent/...``.

Source: fields and their order as Consul 1.8.7 returned them.
"""

from __future__ import annotations

from typing import Final, override

import msgspec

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
    """An instance of this agent.

    Fields as in :class:`~lictor.registry.model.records.NodeService`.
    """

    id: str
    service: str
    """The service name that clients look up."""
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
    """Pass it as ``?hash`` to wait for a change. Set only when a single instance is read."""
    proxy: ProxyDefinition | None = None
    connect: Connect | None = None
    locality: Locality | None = None
    node_locality: Locality | None = None
    """The node's locality. Set only when a single proxy is read, which inherits it if it has
    none.
    """
    datacenter: str = ""
    """The agent's datacenter."""


class EmptyCheckDefinition(Record, frozen=True, kw_only=True):
    """The empty check definition in a local health response."""

    interval: str
    """Unused."""
    timeout: str
    """Unused."""
    deregister_critical_service_after: str
    """Unused."""
    http: str
    """Unused."""
    header: None
    """Unused."""
    method: str
    """Unused."""
    body: str
    """Unused."""
    tls_skip_verify: bool
    """Unused."""
    tcp: str
    """Unused."""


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
    """A check in local health: without its type; no tags are ``null``.

    Fields as in :class:`~lictor.registry.model.records.HealthCheck`.
    """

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
    """Unused."""
    definition: EmptyCheckDefinition
    """Unused."""
    create_index: int
    """Unused."""
    modify_index: int
    """Unused."""


class LocalHealth(Record, frozen=True, kw_only=True):
    """The health of one instance of this agent."""

    aggregated_status: str
    """The worst status of the checks: ``passing``, ``warning``, ``critical`` or ``maintenance``."""
    service: AgentService
    """The instance, as the agent has it."""
    checks: tuple[LocalHealthCheck, ...]
    """The checks that the status comes from."""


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
    """The node's name; in the WAN pool, followed by its datacenter."""
    addr: str
    """The IP address at which it gossips."""
    port: int
    """Its gossip port."""
    tags: dict[str, str]
    """What it announces about itself, such as ``dc``, and ``role``, which is ``consul`` for a
    server.
    """
    status: int
    """1 is alive, 2 leaving, 3 left and 4 failed."""
    protocol_min: int
    """The oldest version of the failure detection protocol that it understands."""
    protocol_max: int
    """The newest such version."""
    protocol_cur: int
    """The version that it speaks."""
    delegate_min: int
    """The oldest version of the membership and event protocol that it understands."""
    delegate_max: int
    """The newest such version."""
    delegate_cur: int
    """The version that it speaks."""


class Leaf(Record, frozen=True, kw_only=True):
    """A leaf certificate with its private key, which only this agent and the service have."""

    serial_number: str
    """The certificate's serial number, in hexadecimal."""
    cert_pem: str = msgspec.field(name="CertPEM")
    """The certificate and then its intermediates, as PEM."""
    private_key_pem: str = msgspec.field(name="PrivateKeyPEM")
    """Its private key, as PEM. The agent made it, and the servers never see it."""
    service: str
    """The service that the certificate identifies."""
    service_uri: str = msgspec.field(name="ServiceURI")
    """That identity as a SPIFFE ID."""
    valid_after: str
    """When the certificate becomes valid, in RFC 3339."""
    valid_before: str
    """When it expires, in RFC 3339."""
    create_index: int
    modify_index: int

    @override
    def __repr__(self) -> str:
        return f"Leaf(service={self.service!r}, serial_number={self.serial_number!r})"
