"""Service and check definitions, from request bodies and configuration blocks.

The structs hold unvalidated input: ``validation.py`` validates it, ``sidecar.py`` expands it, and
the functions below convert it to catalog records. Durations are nanoseconds.

Source: Consul 1.8's agent API, as observed; later check types as documented.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any, Final, TypeVar

import msgspec

from lictor.registry.compat import durations
from lictor.registry.compat.durations import Duration
from lictor.registry.errors import InvalidConfig
from lictor.registry.model.records import (
    CRITICAL,
    DEFAULT_WEIGHTS,
    NO_DEFINITION,
    AccessLogs,
    Connect,
    EnvoyExtension,
    Expose,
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


class AddressDefinition(Record, frozen=True, kw_only=True):
    """One tagged address."""

    address: str = ""
    port: int = 0


class UpstreamDefinition(Record, frozen=True, kw_only=True):
    """One upstream of a proxy."""

    destination_type: str = ""
    destination_namespace: str = ""
    destination_name: str = ""
    datacenter: str = ""
    local_bind_address: str = ""
    local_bind_port: int = 0
    local_bind_socket_path: str = ""
    local_bind_socket_mode: str = ""
    config: dict[str, Any] | None = None
    mesh_gateway: MeshGateway = MeshGateway()


class ProxyDefinition(Record, frozen=True, kw_only=True):
    """The ``proxy`` block of a registration."""

    destination_service_name: str = ""
    destination_service_id: str = ""
    local_service_address: str = ""
    local_service_port: int = 0
    local_service_socket_path: str = ""
    mode: str = ""
    transparent_proxy: TransparentProxy | None = None
    config: dict[str, Any] | None = None
    upstreams: tuple[UpstreamDefinition, ...] | None = None
    mesh_gateway: MeshGateway = MeshGateway()
    expose: Expose = Expose()
    envoy_extensions: tuple[EnvoyExtension, ...] | None = None
    access_logs: AccessLogs | None = None


class ConnectDefinition(Record, frozen=True, kw_only=True):
    """Mesh settings of a registration."""

    native: bool = False
    proxy: dict[str, Any] | None = None
    """Legacy managed proxies; accepted and ignored."""
    sidecar_service: ServiceDefinition | None = None


class ServiceDefinition(Record, frozen=True, kw_only=True):
    """Body of ``PUT /v1/agent/service/register``; a ``service`` block of a configuration file."""

    kind: str = ""
    id: str = ""
    name: str = ""
    tags: tuple[str, ...] | None = None
    address: str = ""
    tagged_addresses: dict[str, AddressDefinition] | None = None
    meta: dict[str, str] | None = None
    port: int = 0
    socket_path: str = ""
    check: ServiceCheckDefinition = ServiceCheckDefinition()
    checks: tuple[ServiceCheckDefinition, ...] | None = None
    weights: WeightsDefinition | None = None
    token: str = ""
    enable_tag_override: bool = False
    proxy: ProxyDefinition | None = None
    connect: ConnectDefinition | None = None
    locality: Locality | None = None
    ports: tuple[ServicePort, ...] | None = None

    @property
    def default_port(self) -> int:
        """``port``, or else the default one of the named ports."""
        return self.port or next((each.port for each in self.ports or () if each.default), 0)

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


_DURATIONS: Final = ("Interval", "Timeout", "TTL", "DeregisterCriticalServiceAfter")

DefinitionT = TypeVar("DefinitionT", ServiceDefinition, CheckDefinition)


def from_file(spec: dict[str, Any], shape: type[DefinitionT]) -> DefinitionT:
    """Decode a definition from a configuration file, where durations are Go strings.

    Raises:
        InvalidConfig: a field has the wrong type, or a duration is malformed.
    """
    try:
        return msgspec.convert(_in_nanoseconds(spec), shape)
    except (msgspec.ValidationError, durations.InvalidDuration) as error:
        raise InvalidConfig(f"invalid definition {spec.get('Name', '')!r}: {error}") from error


def _in_nanoseconds(spec: Any) -> Any:
    if isinstance(spec, list):
        return [_in_nanoseconds(each) for each in spec]
    if not isinstance(spec, dict):
        return spec
    return {
        name: durations.parse_ns(value)
        if name in _DURATIONS and isinstance(value, str)
        else _in_nanoseconds(value)
        if name in {"Check", "Checks", "Connect", "SidecarService"}
        else value
        for name, value in spec.items()
    }


def node_service(definition: ServiceDefinition) -> NodeService:
    """The catalog record for ``definition``; indexes are 0."""
    return NodeService(
        kind=definition.kind,
        id=definition.instance_id,
        name=definition.name,
        tags=definition.tags,
        address=definition.address,
        tagged_addresses=_tagged_addresses(definition),
        meta=definition.meta,
        port=definition.default_port,
        ports=definition.ports or (),
        socket_path=definition.socket_path,
        weights=_weights(definition.weights),
        enable_tag_override=definition.enable_tag_override,
        proxy=proxy_record(definition.proxy or ProxyDefinition()),
        connect=Connect(native=bool(definition.connect and definition.connect.native)),
        locality=definition.locality or None,
        create_index=0,
        modify_index=0,
    )


def _weights(spec: WeightsDefinition | None) -> Weights:
    if spec is None:
        return DEFAULT_WEIGHTS
    return Weights(passing=spec.passing or 1, warning=spec.warning)


def _tagged_addresses(definition: ServiceDefinition) -> dict[str, ServiceAddress] | None:
    """The tagged addresses; unset tags of the instance's IP family default to its address."""
    spec = definition.tagged_addresses or {}
    tagged = {k: ServiceAddress(address=v.address, port=v.port) for k, v in spec.items()}
    try:
        version = ip_address(definition.address).version
    except ValueError:
        return tagged or None
    own = ServiceAddress(address=definition.address, port=definition.default_port)
    for scope in ("lan", "wan"):
        tagged.setdefault(f"{scope}_ipv{version}", own)
    return tagged


def proxy_record(spec: ProxyDefinition) -> Proxy:
    """The catalog record of a ``proxy`` block, with default upstream types filled in."""
    transparent = spec.transparent_proxy
    return Proxy(
        destination_service_name=spec.destination_service_name,
        destination_service_id=spec.destination_service_id,
        local_service_address=spec.local_service_address,
        local_service_port=spec.local_service_port,
        local_service_socket_path=spec.local_service_socket_path,
        mode=spec.mode,
        transparent_proxy=None if transparent == TransparentProxy() else transparent,
        config=spec.config or None,
        upstreams=tuple(_upstream(each) for each in spec.upstreams or ()),
        mesh_gateway=spec.mesh_gateway,
        expose=spec.expose,
        envoy_extensions=spec.envoy_extensions or (),
        access_logs=None if spec.access_logs == AccessLogs() else spec.access_logs,
    )


def _upstream(spec: UpstreamDefinition) -> Upstream:
    return Upstream(
        destination_type=spec.destination_type or "service",
        destination_namespace=spec.destination_namespace,
        destination_name=spec.destination_name,
        datacenter=spec.datacenter,
        local_bind_address=spec.local_bind_address,
        local_bind_port=spec.local_bind_port,
        local_bind_socket_path=spec.local_bind_socket_path,
        local_bind_socket_mode=spec.local_bind_socket_mode,
        config=spec.config or None,
        mesh_gateway=spec.mesh_gateway,
    )


def service_checks(definition: ServiceDefinition) -> list[tuple[str, CheckRules]]:
    """The checks in ``definition`` with their ids, in order; of equal ids the last one counts."""
    checks = definition.all_checks
    named: dict[str, CheckRules] = {}
    for position, rules in enumerate(checks, start=1):
        generated = f"service:{definition.instance_id}"
        if len(checks) > 1:
            generated += f":{position}"
        named[rules.check_id or generated] = rules
    return list(named.items())


def health_check(
    check_id: str, rules: CheckRules, kind: str, *, node: str, service: NodeService | None
) -> HealthCheck:
    """The record of a check that has not run yet; ``kind`` is its type's name."""
    return HealthCheck(
        node=node,
        check_id=check_id,
        name=rules.name or (f"Service '{service.name}' check" if service else check_id),
        status=rules.status or CRITICAL,
        notes=rules.notes,
        output="",
        service_id=service.id if service else "",
        service_name=service.name if service else "",
        service_tags=service.tags if service else None,
        type=kind,
        interval=durations.format_ns(rules.interval) if rules.interval else "",
        timeout=durations.format_ns(rules.timeout) if rules.timeout else "",
        definition=NO_DEFINITION,
        create_index=0,
        modify_index=0,
    )
