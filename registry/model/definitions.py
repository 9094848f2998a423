"""Service and check definitions, as request bodies and configuration files give them.

The structs hold unvalidated input. Durations are nanoseconds.

Source: Consul 1.8's agent API, as observed; later check types as documented.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.connect.records import AddressDefinition, ProxyFields, ServiceFields, UpstreamDefinition
from lictor.registry.compat.durations import Duration

from .records import (
    AccessLogs,
    EnvoyExtension,
    Expose,
    Locality,
    MeshGateway,
    Record,
    ServicePort,
    TransparentProxy,
)

NONE: Final = Duration(0)

CONNECT_PROXY: Final = "connect-proxy"
GATEWAYS: Final = ("mesh-gateway", "terminating-gateway", "ingress-gateway", "api-gateway")
PROXY_KINDS: Final = (CONNECT_PROXY, *GATEWAYS)


class CheckRules(Record, frozen=True, kw_only=True):
    """How a check is run: the fields common to all check definitions."""

    name: str = ""
    notes: str = ""
    status: str = ""
    """Initial status; empty means critical."""
    interval: Duration = NONE
    timeout: Duration = NONE
    ttl: Duration = NONE
    args: tuple[str, ...] | None = None
    """The command; wins over ``script_args``, its older name."""
    script_args: tuple[str, ...] | None = None
    http: str = ""
    header: dict[str, tuple[str, ...]] | None = None
    method: str = ""
    body: str = ""
    disable_redirects: bool = False
    tcp: str = ""
    tcp_use_tls: bool = False
    udp: str = ""
    grpc: str = ""
    grpc_use_tls: bool = False
    h2ping: str = msgspec.field(name="H2PING", default="")
    h2ping_use_tls: bool = msgspec.field(name="H2PingUseTLS", default=True)
    os_service: str = msgspec.field(name="OSService", default="")
    docker_container_id: str = ""
    shell: str = ""
    alias_node: str = ""
    alias_service: str = ""
    tls_server_name: str = ""
    tls_skip_verify: bool = False
    success_before_passing: int = 0
    failures_before_warning: int = 0
    failures_before_critical: int = 0
    deregister_critical_service_after: Duration = NONE
    output_max_size: int = 0
    """Bytes; 0 takes the agent's limit."""
    proxy_http: str = ""
    proxy_grpc: str = ""

    @property
    def command(self) -> tuple[str, ...]:
        """Program and arguments of a script check."""
        return self.args or self.script_args or ()


class ServiceCheckDefinition(CheckRules, frozen=True, kw_only=True):
    """A check inside a service registration."""

    check_id: str = msgspec.field(name="CheckID", default="")
    service_id: str = ""
    """Accepted and ignored: the check belongs to the enclosing service."""


class CheckDefinition(CheckRules, frozen=True, kw_only=True):
    """Body of ``PUT /v1/agent/check/register``; a ``check`` block of a configuration file."""

    id: str = ""
    service_id: str = ""
    """An instance of this agent; empty for a check of the whole node."""
    token: str = ""


class WeightsDefinition(Record, frozen=True, kw_only=True):
    """DNS weights; an omitted field is 0."""

    passing: int = 0
    warning: int = 0


class ProxyDefinition(ProxyFields, frozen=True, kw_only=True):
    """The ``proxy`` block of a registration, and of the service that an agent returns."""

    local_service_socket_path: str = ""
    mode: str = ""
    transparent_proxy: TransparentProxy | None = None
    config: dict[str, Any] | None = None
    upstreams: tuple[UpstreamDefinition, ...] | None = None
    mesh_gateway: MeshGateway = msgspec.field(default_factory=MeshGateway)
    """Uses a factory so that it is always printed, as does ``expose``."""
    expose: Expose = msgspec.field(default_factory=Expose)
    envoy_extensions: tuple[EnvoyExtension, ...] | None = None
    access_logs: AccessLogs | None = None


class ConnectDefinition(Record, frozen=True, kw_only=True):
    """Mesh settings of a registration."""

    native: bool = False
    proxy: dict[str, Any] | None = None
    """Legacy managed proxies; accepted and ignored."""
    sidecar_service: ServiceDefinition | None = None


class ServiceInput(ServiceFields, frozen=True, kw_only=True):
    """What a registration with an agent and one with the catalog have in common."""

    tags: tuple[str, ...] | None = None
    address: str = ""
    meta: dict[str, str] | None = None
    port: int = 0
    ports: tuple[ServicePort, ...] | None = None
    socket_path: str = ""
    enable_tag_override: bool = False
    proxy: ProxyDefinition | None = None
    locality: Locality | None = None

    @property
    def default_port(self) -> int:
        """``port``, or else the default one of the named ports."""
        return self.port or next((each.port for each in self.ports or () if each.default), 0)


class ServiceDefinition(ServiceInput, frozen=True, kw_only=True):
    """Body of ``PUT /v1/agent/service/register``; a ``service`` block of a configuration file."""

    name: str = ""
    tagged_addresses: dict[str, AddressDefinition] | None = None
    check: ServiceCheckDefinition = ServiceCheckDefinition()
    checks: tuple[ServiceCheckDefinition, ...] | None = None
    weights: WeightsDefinition | None = None
    token: str = ""
    connect: ConnectDefinition | None = None

    @property
    def instance_id(self) -> str:
        """The instance id, which defaults to the name."""
        return self.id or self.name

    @property
    def all_checks(self) -> tuple[ServiceCheckDefinition, ...]:
        """``check``, unless it is empty, followed by ``checks``."""
        check = self.check
        if not check.command:  # an empty command counts as unset
            check = msgspec.structs.replace(check, args=None, script_args=None)
        spec = (self.check,) if check != ServiceCheckDefinition() else ()
        return spec + (self.checks or ())
