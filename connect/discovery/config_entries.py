"""Config entries for defaults, gateways and the mesh; ``traffic_entries.py`` has the rest.

One struct per ``Kind``. A field without a default is always printed, as in Consul. Durations are
normalized Go text (``"1m30s"``), empty if unset.

Source: fields and their order as Consul 1.8.7 prints them; newer ones are marked.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias, get_args, override

import msgspec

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
    AnyRoute,
    APIGateway,
    FileSystemCertificate,
    InlineCertificate,
)
from .tracing import Tracing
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
    """The loopback port to which outbound traffic is redirected. Default: 15001."""
    dialed_directly: bool = False
    """Let transparent callers reach a single instance by its own IP address, without routing."""


class Limits(Record, frozen=True, kw_only=True):
    """Circuit breaker limits of an upstream; ``None`` is the proxy's default, 0 is unlimited."""

    max_connections: int | None = None
    """The most connections that one proxy opens to the upstream. Default: no limit."""
    max_pending_requests: int | None = None
    """The most HTTP requests that wait for a connection; further ones get 503. Default: no
    limit.
    """
    max_concurrent_requests: int | None = None
    """The most HTTP requests in progress; further ones get 503. Default: no limit."""


class PassiveHealthCheck(Record, frozen=True, kw_only=True):
    """Outlier detection settings of an upstream."""

    interval: GoDuration = GoDuration("")
    """The built-in proxy counts failures together only within this time. Envoy reviews its
    ejections this often.
    """
    max_failures: int = 0
    """How many connection errors or 5xx responses in a row eject an instance. Default: 5."""
    enforcing_consecutive_5xx: int | None = msgspec.field(
        name="EnforcingConsecutive5xx", default=None
    )
    """The chance in percent that such an instance is ejected; 0 turns ejection off.
    Default: 100.
    """
    max_ejection_percent: int | None = None
    """The largest share of the instances that is ejected at once, in percent. One instance can be
    ejected even if that is a larger share. Default: 10.
    """
    base_ejection_time: GoDuration = GoDuration("")
    """How long an instance stays ejected, times its number of ejections. Default: ``30s``."""


class UpstreamSettings(Record, frozen=True, kw_only=True):
    """Settings for one upstream of a service, or for all. Since Consul 1.10."""

    name: str = ""
    """The upstream service. Required in ``Overrides``, and refused in ``Defaults``."""
    namespace: str = ""
    """Leave it empty: only the namespace ``default`` exists."""
    protocol: str = ""
    """Treat the upstream as ``tcp``, ``http``, ``http2`` or ``grpc``. Default: the upstream's own
    protocol.
    """
    connect_timeout_ms: int = 0
    """Milliseconds for each connection attempt. Default: the resolver's ``ConnectTimeout``."""
    limits: Limits | None = None
    """Circuit breakers: bounds on connections and requests."""
    passive_health_check: PassiveHealthCheck | None = None
    """When the proxy stops using an instance that keeps failing (outlier detection)."""
    mesh_gateway: MeshGateway = MeshGateway()
    """How the upstream is reached in another datacenter."""
    balance_outbound_connections: str = ""
    """``exact_balance`` spreads the application's connections evenly over Envoy's threads."""
    envoy_listener_json: str = msgspec.field(name="EnvoyListenerJSON", default="")
    """An Envoy listener, as JSON, that replaces the generated one unless a router, splitter or
    resolver applies. Needs ``mesh:write``.
    """
    envoy_cluster_json: str = msgspec.field(name="EnvoyClusterJSON", default="")
    """An Envoy cluster, as JSON, that replaces the generated one unless a router, splitter or
    resolver applies. It keeps its mutual TLS. Needs ``mesh:write``.
    """
    partition: DefaultName = UNNAMED


class UpstreamConfig(Record, frozen=True, kw_only=True):
    """A service's upstream defaults and overrides."""

    overrides: tuple[UpstreamSettings, ...] = ()
    """Settings for single upstreams, which win over ``Defaults``."""
    defaults: UpstreamSettings | None = None
    """Settings for every upstream of the service."""


class ExternalDestination(Record, frozen=True, kw_only=True):
    """The address of a service that is not in the catalog. Since Consul 1.13."""

    addresses: tuple[str, ...] = ()
    """Required. The host names or IP addresses that applications dial."""
    port: int = 0
    """Required. The port at those addresses."""


class EnvoyExtension(Record, frozen=True, kw_only=True):
    """An Envoy extension. Since Consul 1.15."""

    name: str = ""
    """Required. ``builtin/ext-authz`` or ``builtin/lua``. Any other is stored but not applied."""
    required: bool = False
    """Deny traffic if the extension cannot be applied. ``builtin/ext-authz`` always does."""
    arguments: dict[str, Any] | None = None
    """The extension's own settings, such as the ``Script`` of ``builtin/lua``."""
    consul_version: str = ""
    """A version constraint. It is stored and reported, but not followed."""
    envoy_version: str = ""
    """A version constraint. It is stored and reported, but not followed."""


class AccessLogs(Record, frozen=True, kw_only=True):
    """Access log settings. Since Consul 1.15."""

    enabled: bool = False
    """Write a line for each connection and request."""
    disable_listener_logs: bool = False
    """Omit inbound connections that end before or during the TLS handshake."""
    type: str = ""
    """Where the lines go: ``stdout``, ``stderr`` or ``file``. Default: ``stdout``."""
    path: str = ""
    """The log file on the proxy's host. The type ``file`` needs it, and the others refuse it."""
    json_format: str = msgspec.field(name="JSONFormat", default="")
    """A JSON object, as text, whose values have Envoy's operators such as ``%RESPONSE_CODE%``.
    Default: a built-in JSON format.
    """
    text_format: str = ""
    """A line of text with such operators, in place of ``JSONFormat``."""


class RouteRateLimit(Record, frozen=True, kw_only=True):
    """The rate limit of the requests with a path; exactly one path field is set."""

    path_exact: str = ""
    """Matches this whole path. Set exactly one of the three path fields."""
    path_prefix: str = ""
    """Matches a path that starts with this, such as ``/api/``."""
    path_regex: str = ""
    """An RE2 expression that must match the whole path."""
    requests_per_second: int = 0
    """Required. The sustained rate of matching requests that one instance accepts."""
    requests_max_burst: int = 0
    """How many requests may arrive at once. Default: one second's worth."""


class InstanceRateLimits(Record, frozen=True, kw_only=True):
    """Token buckets of one instance. The first matching route's replaces the general one."""

    requests_per_second: int = 0
    """The sustained rate of the requests that match none of ``Routes``. Default: no limit."""
    requests_max_burst: int = 0
    """How many requests may arrive at once. Default: one second's worth."""
    routes: tuple[RouteRateLimit, ...] = ()
    """Limits for single paths. A request counts only against the first that matches."""


class RateLimits(Record, frozen=True, kw_only=True):
    """Limits on inbound HTTP requests. Since Consul 1.17."""

    instance_level: InstanceRateLimits = InstanceRateLimits()
    """The limits of each instance, for all its callers together. Excess requests get 429."""


class ServiceDefaults(Entry, frozen=True, kw_only=True, tag="service-defaults"):
    """Defaults for every instance of a service."""

    name: str
    """Required. The service that these settings are for."""
    protocol: str
    """``tcp``, ``http``, ``http2`` or ``grpc``. Routers, splitters and HTTP permissions do not work
    with ``tcp``. Default: that of ``proxy-defaults``, or ``tcp``.
    """
    mesh_gateway: MeshGateway
    """How upstreams in other datacenters are reached."""
    expose: Expose
    """HTTP paths that callers outside the mesh may reach."""
    external_sni: str = ""
    """The TLS server name that callers send, for a service that another system's proxy serves. Only
    Envoy follows it.
    """
    mode: str = ""
    """With ``direct``, the application dials local upstream ports. With ``transparent``, its
    traffic is redirected to the sidecar. Default: that of ``proxy-defaults``.
    """
    transparent_proxy: TransparentProxy = TransparentProxy()
    """Settings for the mode ``transparent``."""
    mutual_tls_mode: str = ""
    """``strict``, or ``permissive``, which also admits callers without a certificate and applies no
    intentions to them. The ``mesh`` entry must allow that. Default: that of ``proxy-defaults``.
    """
    upstream_config: UpstreamConfig | None = None
    """Timeouts and limits for the calls that this service makes."""
    destination: ExternalDestination | None = None
    """Makes the name stand for addresses outside the mesh, which a terminating gateway reaches.
    Cannot be set with ``UpstreamConfig``.
    """
    max_inbound_connections: int = 0
    """The most connections that each sidecar of the service accepts. Default: no limit."""
    local_connect_timeout_ms: int = 0
    """Milliseconds for the sidecar to connect to its own application. Default: 5000."""
    local_request_timeout_ms: int = 0
    """Milliseconds for the application to begin an HTTP response; the sidecar then answers 504.
    Default: 15000; none for ``grpc``.
    """
    balance_inbound_connections: str = ""
    """``exact_balance`` spreads inbound connections evenly over Envoy's threads."""
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    """Filters to add to Envoy. They run after the intentions, in this order."""
    rate_limits: RateLimits | None = None
    """Limits on the HTTP requests that the service accepts."""
    max_request_headers_kb: Uint32 | None = msgspec.field(name="MaxRequestHeadersKB", default=None)
    """The largest size of a request's headers in KiB, up to 8192. Default: 64."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
    inherits_protocol: bool = False
    """Internal.

    Whether an empty protocol is that of the proxy defaults; before format version 6 it was tcp.

    It is stored, but clients neither write nor read it.
    """
    verbatim: dict[str, Any] | None = None
    """Internal.

    By path, the written values that normalization lost. Clients read them at those paths.
    """

    @override
    def linked_services(self) -> list[str]:
        return [self.name]


class ProxyDefaults(Entry, frozen=True, kw_only=True, tag="proxy-defaults"):
    """Defaults for every proxy. Its name is always ``global``."""

    name: str
    """Always stored as ``global``, since there is only one such entry."""
    config: dict[str, Any] | None
    """Further proxy settings, by key. ``protocol`` sets the protocol of every service that names
    none.
    """
    mode: str = ""
    """With ``direct``, the application dials local upstream ports. With ``transparent``, its
    traffic is redirected to the sidecar. Default: ``direct``.
    """
    transparent_proxy: TransparentProxy = TransparentProxy()
    """Settings for the mode ``transparent``."""
    mutual_tls_mode: str = ""
    """``strict``, or ``permissive``, which also admits callers without a certificate and applies no
    intentions to them. The ``mesh`` entry must allow that. Default: ``strict``.
    """
    mesh_gateway: MeshGateway
    """How upstreams in other datacenters are reached."""
    expose: Expose
    """HTTP paths that callers outside the mesh may reach."""
    access_logs: AccessLogs = AccessLogs()
    """Whether and where proxies log each connection and request."""
    tracing: Tracing | None = None
    """Makes proxies export spans to an OpenTelemetry collector. Default: no tracing."""
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    """Filters to add to Envoy. They run after the intentions, in this order."""
    failover_policy: FailoverPolicy | None = None
    """The order of failover targets, for resolvers that set none."""
    prioritize_by_locality: PrioritizeByLocality | None = None
    """Whether callers prefer nearby instances, for resolvers that do not set this."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
    verbatim: dict[str, Any] | None = None
    """Internal.

    By path, the written values that normalization lost. Clients read them at those paths.
    """


# -- gateways --------------------------------------------------------------------------------------


class SDSConfig(Record, frozen=True, kw_only=True):
    """A certificate from the operator's own secret discovery service. Since Consul 1.11."""

    cluster_name: str = ""
    """The static cluster in the gateway's bootstrap that leads to your SDS server."""
    cert_resource: str = ""
    """The name under which that server offers the certificate."""


class ServiceTLS(Record, frozen=True, kw_only=True):
    """The certificate for the hosts of one service behind an ingress gateway."""

    sds: SDSConfig | None = msgspec.field(name="SDS", default=None)
    """Takes the certificate from your own secret discovery service (SDS)."""


class GatewayTLS(Record, frozen=True, kw_only=True):
    """Whether a gateway's listeners use TLS.

    Fields as in :class:`DirectionalTLS`.
    """

    enabled: bool
    """Serve TLS with a certificate from the mesh's CA, for the ``.ingress.`` names and all
    ``Hosts``.
    """
    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: tuple[str, ...] = ()
    sds: SDSConfig | None = msgspec.field(name="SDS", default=None)
    """Takes the certificate from your own secret discovery service (SDS)."""


class ListenerTLS(Record, frozen=True, kw_only=True):
    """A listener's override of the gateway's TLS setting. Since Consul 1.11.

    Fields as in :class:`GatewayTLS`.
    """

    enabled: bool = False
    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: tuple[str, ...] = ()
    sds: SDSConfig | None = msgspec.field(name="SDS", default=None)


class IngressDefaults(Record, frozen=True, kw_only=True):
    """Default limits for every service behind a gateway. Since Consul 1.13.

    Fields as in :class:`Limits`.
    """

    max_connections: int = 0
    max_pending_requests: int = 0
    max_concurrent_requests: int = 0
    passive_health_check: PassiveHealthCheck | None = None
    """When the proxy stops using an instance that keeps failing (outlier detection)."""


class IngressService(Record, frozen=True, kw_only=True):
    """A service behind a listener; ``*`` is a wildcard for those with the listener's protocol.

    Fields as in :class:`IngressDefaults`.
    """

    name: str
    """Required. The service to call. On an HTTP listener, ``*`` is a wildcard for those with the
    listener's protocol.
    """
    hosts: tuple[str, ...] | None
    """The ``Host`` values that select this service; one may start with ``*.``. Not for ``tcp`` or
    the name ``*``. Default: ``NAME.ingress.*``.
    """
    meta: dict[str, str] | None = None
    """Your own keys and values. They are only stored."""
    request_headers: HeaderModifiers | None = None
    """Changes to the request's headers. Not for ``tcp``."""
    response_headers: HeaderModifiers | None = None
    """Changes to the response's headers. Not for ``tcp``."""
    max_connections: int = 0
    max_pending_requests: int = 0
    max_concurrent_requests: int = 0
    passive_health_check: PassiveHealthCheck | None = None
    tls: ServiceTLS | None = None
    """A certificate for this service's ``Hosts`` alone."""
    namespace: DefaultName = UNNAMED
    partition: DefaultName = UNNAMED

    @property
    def sds(self) -> SDSConfig | None:
        """Its own certificate, if it has one."""
        return self.tls.sds if self.tls and self.tls.sds != SDSConfig() else None


class IngressListener(Record, frozen=True, kw_only=True):
    """A port that accepts traffic from outside the mesh."""

    port: int
    """The port to open. Each listener needs its own."""
    protocol: str
    """``tcp``, ``http``, ``http2`` or ``grpc``; the services must speak it. Default: ``tcp``."""
    services: tuple[IngressService, ...] | None
    """Required. The services behind the port; exactly one for ``tcp``."""
    tls: ListenerTLS | None = None
    """TLS settings for this listener alone."""


class IngressGateway(Entry, frozen=True, kw_only=True, tag="ingress-gateway"):
    """The listeners of an ingress gateway."""

    name: str
    """Required. The service name under which the gateway is registered."""
    tls: GatewayTLS
    """TLS settings for all listeners. Default: plaintext."""
    listeners: tuple[IngressListener, ...] | None
    """The ports that accept traffic from outside the mesh."""
    defaults: IngressDefaults | None = None
    """Limits for each service that does not set its own."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
    verbatim: dict[str, Any] | None = None
    """Internal.

    By path, the written values that normalization lost. Clients read them at those paths.
    """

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
    """Required. A service that the gateway stands in for, or the wildcard ``*``."""
    ca_file: str = ""
    """A PEM file on the gateway's host that verifies the service's certificate. Without it, the
    gateway connects in plaintext.
    """
    cert_file: str = ""
    """A client certificate for the gateway to present. Needs ``CAFile`` and ``KeyFile``."""
    key_file: str = ""
    """The file with the private key of ``CertFile``."""
    sni: str = ""
    """The server name to send and verify. By default, each instance needs a certificate for its
    registered host name or IP address.
    """
    disable_auto_host_rewrite: bool = False
    """Keep the caller's ``Host`` header. Otherwise it becomes the instance's host name, if it has
    one.
    """
    namespace: DefaultName = UNNAMED
    partition: DefaultName = UNNAMED


class TerminatingGateway(Entry, frozen=True, kw_only=True, tag="terminating-gateway"):
    """The services behind a terminating gateway."""

    name: str
    """Required. The service name under which the gateway is registered."""
    services: tuple[LinkedService, ...] | None
    """The services without a sidecar that the mesh reaches through this gateway."""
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
    """Refuse connections to addresses outside the mesh. Otherwise they pass through unchanged."""


class DirectionalTLS(Record, frozen=True, kw_only=True):
    """The TLS parameters of one direction; versions are written ``TLSv1_2``."""

    tls_min_version: str = ""
    """The oldest TLS version: ``TLSv1_0`` to ``TLSv1_3``, or ``TLS_AUTO``. Default: ``TLSv1_2``."""
    tls_max_version: str = ""
    """The newest TLS version: ``TLSv1_0`` to ``TLSv1_3``, or ``TLS_AUTO``. Default: ``TLSv1_3``."""
    cipher_suites: tuple[str, ...] = ()
    """The cipher suites for TLS 1.2 and older, by IANA name. Only ECDHE suites are accepted, and
    none if the oldest version is ``TLSv1_3``.
    """


class MeshTLS(Record, frozen=True, kw_only=True):
    """The ``TLS`` block of the mesh entry."""

    incoming: DirectionalTLS = DirectionalTLS()
    """For the connections that sidecars accept."""
    outgoing: DirectionalTLS = DirectionalTLS()
    """For the connections that sidecars open to upstreams."""


class RequestNormalization(Record, frozen=True, kw_only=True):
    """How inbound requests are normalized before they are authorized. Since Consul 1.20."""

    insecure_disable_path_normalization: bool = False
    """Match permissions against the path as written. ``/%61dmin`` then passes a rule that denies
    ``/admin``.
    """
    merge_slashes: bool = False
    """Turn ``//`` into ``/``, even if no permission matches on paths."""
    path_with_escaped_slashes_action: str = ""
    """What to do with ``%2F`` and ``%5C``: ``REJECT_REQUEST`` (400), ``UNESCAPE_AND_REDIRECT``
    (307), ``UNESCAPE_AND_FORWARD`` or ``KEEP_UNCHANGED``. If it is unset or
    ``IMPLEMENTATION_SPECIFIC_DEFAULT``, they get 400 only where a permission matches on paths.
    """
    headers_with_underscores_action: str = ""
    """What to do with a header name that has ``_``: ``ALLOW``, ``REJECT_REQUEST`` (400) or
    ``DROP_HEADER``. Default: ``ALLOW``.
    """


class IncomingHTTP(Record, frozen=True, kw_only=True):
    """HTTP settings of public listeners."""

    request_normalization: RequestNormalization | None = None
    """How a request is cleaned up before intentions are checked."""


class MeshHTTP(Record, frozen=True, kw_only=True):
    """The ``HTTP`` block of the mesh entry."""

    sanitize_x_forwarded_client_cert: bool = False
    """Omit the header ``x-forwarded-client-cert``, which tells the application who called."""
    incoming: IncomingHTTP = IncomingHTTP()
    """Settings for the requests that sidecars accept."""


class MeshPeering(Record, frozen=True, kw_only=True):
    """The ``Peering`` block of the mesh entry."""

    peer_through_mesh_gateways: bool = False
    """Stored without effect, since cluster peering is not built."""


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
    """Always stored as ``mesh``, since there is only one such entry."""
    transparent_proxy: TransparentMesh
    """What applications behind transparent proxies may reach."""
    allow_enabling_permissive_mutual_tls: bool = False
    """Allow ``service-defaults`` and ``proxy-defaults`` to set ``MutualTLSMode`` to ``permissive``.
    """
    tls: dict[str, Any] | None = None
    """This :class:`MeshTLS` sets the TLS versions and cipher suites between sidecars."""
    http: dict[str, Any] | None = None
    """This :class:`MeshHTTP` says how sidecars treat inbound HTTP requests."""
    peering: dict[str, Any] | None = None
    """This :class:`MeshPeering` has no effect."""
    validate_clusters: bool = False
    """Make Envoy reject routes that name a cluster which it does not have."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int


class Consumer(Record, frozen=True, kw_only=True):
    """A consumer of an exported service; exactly one field is set."""

    partition: str = ""
    """An admin partition other than ``default``. Set exactly one of the three fields."""
    peer: str = ""
    """The name of a peered cluster."""
    sameness_group: str = ""
    """The name of a group of peers and partitions."""


class ExportedService(Record, frozen=True, kw_only=True):
    """An exported service and its consumers."""

    name: str
    """Required. The service to export, or ``*`` for all."""
    namespace: str = ""
    """Leave it empty: only the namespace ``default`` exists."""
    consumers: tuple[Consumer, ...] | None
    """Required. The clusters that may import it."""


class ExportedServices(Entry, frozen=True, kw_only=True, tag="exported-services"):
    """Services exported to other clusters. Its name is ``default``. Since Consul 1.11."""

    name: str
    """Required. Must be ``default``."""
    services: tuple[ExportedService, ...] | None
    """The services to offer to other clusters. Nothing acts on this list."""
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
    | AnyRoute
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
