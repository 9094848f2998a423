"""Config entries for defaults, gateways and the mesh; ``traffic_entries.py`` has the rest.

One struct per ``Kind``. A field without a default is always printed, as in Consul. Durations are
normalized Go text (``"1m30s"``), empty if unset.

Source: fields and their order as Consul 1.8.7 prints them; newer ones are marked.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias, get_args

import msgspec
from typing_extensions import override

from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.records import (
    UNNAMED,
    DefaultName,
    Entry,
    Expose,
    GoDuration,
    MeshGateway,
    Record,
    Uint32,
)

from .gateway_entries import (
    APIGateway,
    FileSystemCertificate,
    HTTPRoute,
    InlineCertificate,
    TCPRoute,
)
from .traffic_entries import (
    FailoverPolicy,
    HeaderModifiers,
    PrioritizeByLocality,
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
)

GLOBAL: Final = "global"
WILDCARD: Final = "*"
INTENTIONS: Final = "service-intentions"


# fields newer than 1.8 all have a default, so that they are printed only when set


class TransparentProxy(Record, frozen=True, kw_only=True):
    """Transparent proxy settings. Since Consul 1.10."""

    outbound_listener_port: int = 0
    dialed_directly: bool = False


class Limits(Record, frozen=True, kw_only=True):
    """Circuit breaker limits of an upstream; ``None`` is the proxy's default, 0 is unlimited."""

    max_connections: int | None = None
    max_pending_requests: int | None = None
    max_concurrent_requests: int | None = None


class PassiveHealthCheck(Record, frozen=True, kw_only=True):
    """Outlier detection settings of an upstream."""

    interval: GoDuration = GoDuration("")
    max_failures: int = 0
    enforcing_consecutive_5xx: int | None = msgspec.field(
        name="EnforcingConsecutive5xx", default=None
    )
    max_ejection_percent: int | None = None
    base_ejection_time: GoDuration = GoDuration("")


class UpstreamSettings(Record, frozen=True, kw_only=True):
    """Settings for one upstream of a service, or for all. Since Consul 1.10."""

    name: str = ""
    namespace: str = ""
    protocol: str = ""
    connect_timeout_ms: int = 0
    limits: Limits | None = None
    passive_health_check: PassiveHealthCheck | None = None
    mesh_gateway: MeshGateway = MeshGateway()
    balance_outbound_connections: str = ""
    envoy_listener_json: str = msgspec.field(name="EnvoyListenerJSON", default="")
    envoy_cluster_json: str = msgspec.field(name="EnvoyClusterJSON", default="")
    partition: DefaultName = UNNAMED


class UpstreamConfig(Record, frozen=True, kw_only=True):
    """A service's upstream defaults and overrides."""

    overrides: tuple[UpstreamSettings, ...] = ()
    defaults: UpstreamSettings | None = None


class ExternalDestination(Record, frozen=True, kw_only=True):
    """The address of a service that is not in the catalog. Since Consul 1.13."""

    addresses: tuple[str, ...] = ()
    port: int = 0


class EnvoyExtension(Record, frozen=True, kw_only=True):
    """An Envoy extension. Since Consul 1.15."""

    name: str = ""
    required: bool = False
    arguments: dict[str, Any] | None = None
    consul_version: str = ""
    envoy_version: str = ""


class AccessLogs(Record, frozen=True, kw_only=True):
    """Access log settings. Since Consul 1.15."""

    enabled: bool = False
    disable_listener_logs: bool = False
    type: str = ""
    path: str = ""
    json_format: str = msgspec.field(name="JSONFormat", default="")
    text_format: str = ""


class RouteRateLimit(Record, frozen=True, kw_only=True):
    """The rate limit of the requests with a path; exactly one path field is set."""

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    requests_per_second: int = 0
    requests_max_burst: int = 0


class InstanceRateLimits(Record, frozen=True, kw_only=True):
    """Token buckets of one instance. The first matching route's replaces the general one."""

    requests_per_second: int = 0
    """0 leaves requests that match no route unlimited."""
    requests_max_burst: int = 0
    """The size of the bucket; 0 is ``requests_per_second``."""
    routes: tuple[RouteRateLimit, ...] = ()


class RateLimits(Record, frozen=True, kw_only=True):
    """Limits on inbound HTTP requests. Since Consul 1.17."""

    instance_level: InstanceRateLimits = InstanceRateLimits()


class ServiceDefaults(Entry, frozen=True, kw_only=True, tag="service-defaults"):
    """Defaults for every instance of a service."""

    name: str
    protocol: str
    """``tcp``, ``http``, ``http2`` or ``grpc``; for empty, see ``inherits_protocol``."""
    mesh_gateway: MeshGateway
    expose: Expose
    external_sni: str = ""
    mode: str = ""
    transparent_proxy: TransparentProxy = TransparentProxy()
    mutual_tls_mode: str = ""
    upstream_config: UpstreamConfig | None = None
    destination: ExternalDestination | None = None
    max_inbound_connections: int = 0
    local_connect_timeout_ms: int = 0
    local_request_timeout_ms: int = 0
    balance_inbound_connections: str = ""
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    rate_limits: RateLimits | None = None
    max_request_headers_kb: Uint32 | None = msgspec.field(name="MaxRequestHeadersKB", default=None)
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
    inherits_protocol: bool = False
    """Whether an empty protocol is that of the proxy defaults; before format version 6 it was tcp.

    It is stored, but clients neither write nor read it.
    """

    @override
    def linked_services(self) -> list[str]:
        return [self.name]


class ProxyDefaults(Entry, frozen=True, kw_only=True, tag="proxy-defaults"):
    """Defaults for every proxy. Its name is always ``global``."""

    name: str
    config: dict[str, Any] | None
    mode: str = ""
    transparent_proxy: TransparentProxy = TransparentProxy()
    mutual_tls_mode: str = ""
    mesh_gateway: MeshGateway
    expose: Expose
    access_logs: AccessLogs = AccessLogs()
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    failover_policy: FailoverPolicy | None = None
    prioritize_by_locality: PrioritizeByLocality | None = None
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int


# -- gateways --------------------------------------------------------------------------------------


class SDSConfig(Record, frozen=True, kw_only=True):
    """A certificate from the operator's own secret discovery service. Since Consul 1.11."""

    cluster_name: str = ""
    """A static cluster in the gateway's bootstrap."""
    cert_resource: str = ""


class ServiceTLS(Record, frozen=True, kw_only=True):
    """The certificate for the hosts of one service behind an ingress gateway."""

    sds: SDSConfig | None = msgspec.field(name="SDS", default=None)


class GatewayTLS(Record, frozen=True, kw_only=True):
    """Whether a gateway's listeners use TLS."""

    enabled: bool
    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: tuple[str, ...] = ()
    sds: SDSConfig | None = msgspec.field(name="SDS", default=None)


class ListenerTLS(Record, frozen=True, kw_only=True):
    """A listener's override of the gateway's TLS setting. Since Consul 1.11."""

    enabled: bool = False
    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: tuple[str, ...] = ()
    sds: SDSConfig | None = msgspec.field(name="SDS", default=None)


class IngressDefaults(Record, frozen=True, kw_only=True):
    """Default limits for every service behind a gateway. Since Consul 1.13."""

    max_connections: int = 0
    max_pending_requests: int = 0
    max_concurrent_requests: int = 0
    passive_health_check: PassiveHealthCheck | None = None


class IngressService(Record, frozen=True, kw_only=True):
    """A service behind a listener; ``*`` is every service with the listener's protocol."""

    name: str
    hosts: tuple[str, ...] | None
    meta: dict[str, str] | None = None
    request_headers: HeaderModifiers | None = None
    response_headers: HeaderModifiers | None = None
    max_connections: int = 0
    max_pending_requests: int = 0
    max_concurrent_requests: int = 0
    passive_health_check: PassiveHealthCheck | None = None
    tls: ServiceTLS | None = None
    namespace: DefaultName = UNNAMED
    partition: DefaultName = UNNAMED

    @property
    def sds(self) -> SDSConfig | None:
        """Its own certificate, if it has one."""
        return self.tls.sds if self.tls and self.tls.sds != SDSConfig() else None


class IngressListener(Record, frozen=True, kw_only=True):
    """A port that accepts traffic from outside the mesh."""

    port: int
    protocol: str
    services: tuple[IngressService, ...] | None
    tls: ListenerTLS | None = None


class IngressGateway(Entry, frozen=True, kw_only=True, tag="ingress-gateway"):
    """The listeners of an ingress gateway."""

    name: str
    tls: GatewayTLS
    listeners: tuple[IngressListener, ...] | None
    defaults: IngressDefaults | None = None
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def linked_services(self) -> list[str]:
        return [each.name for listener in self.listeners or () for each in listener.services or ()]

    def sds_of(self, listener: IngressListener) -> SDSConfig:
        """The SDS settings of ``listener``, with the gateway's for those that it lacks."""
        usual = self.tls.sds or SDSConfig()
        own = (listener.tls and listener.tls.sds) or usual
        return SDSConfig(
            cluster_name=own.cluster_name or usual.cluster_name,
            cert_resource=own.cert_resource or usual.cert_resource,
        )

    @property
    def host_names(self) -> frozenset[str]:
        """The ``Hosts`` of all its services, without ports."""
        services = (each for listener in self.listeners or () for each in listener.services or ())
        return frozenset(host_name(host) for each in services for host in each.hosts or ())


def host_name(host: str) -> str:
    """One of an ingress service's ``Hosts``, in lower case and without its port."""
    name, _, port = host.rpartition(":")
    return (name if name and port.isdecimal() else host).lower()


class LinkedService(Record, frozen=True, kw_only=True):
    """A service outside the mesh; ``*`` is every service."""

    name: str = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    sni: str = ""
    disable_auto_host_rewrite: bool = False
    namespace: DefaultName = UNNAMED
    partition: DefaultName = UNNAMED


class TerminatingGateway(Entry, frozen=True, kw_only=True, tag="terminating-gateway"):
    """The services behind a terminating gateway."""

    name: str
    services: tuple[LinkedService, ...] | None
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def linked_services(self) -> list[str]:
        return [each.name for each in self.services or ()]


# -- newer than 1.8 --------------------------------------------------------------------------------


class TransparentMesh(Record, frozen=True, kw_only=True):
    """The destinations that transparent proxies may reach."""

    mesh_destinations_only: bool = False


class DirectionalTLS(Record, frozen=True, kw_only=True):
    """The TLS parameters of one direction; versions are written ``TLSv1_2``."""

    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: tuple[str, ...] = ()
    """IANA names; only for TLS 1.2 and older."""


class MeshTLS(Record, frozen=True, kw_only=True):
    """The ``TLS`` block of the mesh entry."""

    incoming: DirectionalTLS = DirectionalTLS()
    outgoing: DirectionalTLS = DirectionalTLS()


class RequestNormalization(Record, frozen=True, kw_only=True):
    """How inbound requests are normalized before they are authorized. Since Consul 1.20."""

    insecure_disable_path_normalization: bool = False
    merge_slashes: bool = False
    path_with_escaped_slashes_action: str = ""
    headers_with_underscores_action: str = ""


class IncomingHTTP(Record, frozen=True, kw_only=True):
    """HTTP settings of public listeners."""

    request_normalization: RequestNormalization | None = None


class MeshHTTP(Record, frozen=True, kw_only=True):
    """The ``HTTP`` block of the mesh entry."""

    sanitize_x_forwarded_client_cert: bool = False
    incoming: IncomingHTTP = IncomingHTTP()


class MeshPeering(Record, frozen=True, kw_only=True):
    """The ``Peering`` block of the mesh entry."""

    peer_through_mesh_gateways: bool = False


class MeshSettings(Record, frozen=True, kw_only=True):
    """The settings of the mesh entry, with types."""

    transparent_proxy: TransparentMesh = TransparentMesh()
    allow_enabling_permissive_mutual_tls: bool = False
    validate_clusters: bool = False
    tls: MeshTLS = MeshTLS()
    http: MeshHTTP = MeshHTTP()
    peering: MeshPeering = MeshPeering()


class Mesh(Entry, frozen=True, kw_only=True, tag="mesh"):
    """Mesh-wide settings. Its name is always ``mesh``. Since Consul 1.10.

    Earlier releases stored the three blocks unchecked, so they stay untyped here. Readers decode
    them as :class:`MeshSettings`.
    """

    name: str
    transparent_proxy: TransparentMesh
    allow_enabling_permissive_mutual_tls: bool = False
    tls: dict[str, Any] | None = None
    http: dict[str, Any] | None = None
    peering: dict[str, Any] | None = None
    validate_clusters: bool = False
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int


class Consumer(Record, frozen=True, kw_only=True):
    """A consumer of an exported service; exactly one field is set."""

    partition: str = ""
    peer: str = ""
    sameness_group: str = ""


class ExportedService(Record, frozen=True, kw_only=True):
    """An exported service and its consumers."""

    name: str
    namespace: str = ""
    consumers: tuple[Consumer, ...] | None


class ExportedServices(Entry, frozen=True, kw_only=True, tag="exported-services"):
    """Services exported to other clusters. Its name is ``default``. Since Consul 1.11."""

    name: str
    services: tuple[ExportedService, ...] | None
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int


AnyEntry: TypeAlias = (
    ServiceDefaults
    | ProxyDefaults
    | ServiceRouter
    | ServiceSplitter
    | ServiceResolver
    | IngressGateway
    | TerminatingGateway
    | Mesh
    | ExportedServices
    | JWTProvider
    | APIGateway
    | HTTPRoute
    | TCPRoute
    | InlineCertificate
    | FileSystemCertificate
)
"""Every kind except ``service-intentions``, which is stored with the intentions."""

TYPE_OF: Final[dict[str, type[AnyEntry]]] = {
    type_.__struct_config__.tag: type_ for type_ in get_args(AnyEntry)
}
KIND_OF: Final = {type_: kind for kind, type_ in TYPE_OF.items()}


def links(entry: AnyEntry) -> tuple[str, ...]:
    """The services that ``entry`` affects, each once."""
    return tuple(dict.fromkeys(filter(None, entry.linked_services())))
