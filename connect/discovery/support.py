"""Which mesh setting works with which data plane. Pure.

:data:`SETTINGS` is the one declaration. The proxy's log and ``/ready``, the warnings of
``lictor config write`` and ``docs/reference/data-planes.md`` are derived from it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final

from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.records import Expose

from . import extension_scope, header_variables
from .chain import Chain
from .config_entries import (
    AccessLogs,
    EnvoyExtension,
    ExportedServices,
    InstanceRateLimits,
    Mesh,
    ProxyDefaults,
    ServiceDefaults,
)
from .hosts import is_ip
from .traffic_entries import (
    FailoverPolicy,
    LoadBalancer,
    RouteDestination,
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
    Split,
)


class DataPlane(Enum):
    """A kind of sidecar; the value names it in messages."""

    BUILT_IN = "the built-in proxy"
    ENVOY = "Envoy"


class Support(Enum):
    """What a data plane does with a setting."""

    YES = "yes"
    IGNORED = "no, with a warning"
    CLOSED = "no, and fails closed"


YES, IGNORED, CLOSED = Support.YES, Support.IGNORED, Support.CLOSED
IN_CONTAINER: Final = "for a container or pod, set lictor.mesh and lictor.port instead"
"""Follows the advice to set ``Protocol``, which alone leaves undeclared ports plain TCP."""


@dataclass(frozen=True, slots=True)
class Setting:
    """One row of the table."""

    where: str
    name: str
    built_in: Support = YES
    envoy: Support = YES
    note: str = ""

    def support(self, plane: DataPlane) -> Support:
        """What ``plane`` does with it."""
        return self.built_in if plane is DataPlane.BUILT_IN else self.envoy


SETTINGS: Final[list[Setting]] = []


def _row(
    where: str, name: str, built_in: Support = YES, envoy: Support = YES, note: str = ""
) -> Setting:
    SETTINGS.append(Setting(where, name, built_in, envoy, note))
    return SETTINGS[-1]


_ROUTER, _SPLITTER, _RESOLVER = "`service-router`", "`service-splitter`", "`service-resolver`"
_ROUTING, _DEFAULTS = "routers, splitters", "defaults, registration"

_row(_ROUTER, "`Match`, `PrefixRewrite`, `RequestTimeout`, `IdleTimeout`")
_row(_ROUTER, "`NumRetries`, `RetryOn`, `RetryOnConnectFailure`, `RetryOnStatusCodes`")
_row(_ROUTER, "`RetryBudget`", note="Needs Envoy 1.40.")
_row(_ROUTER, "`Mirror`, `Fault`")
_row(_SPLITTER, "`Splits`")
_row(_ROUTING, "`RequestHeaders`, `ResponseHeaders`")
_row(
    _ROUTING,
    "the [header variables](routing.md#variables-in-header-values) of the built-in proxy",
)
HEADER_VARIABLE: Final = _row(
    _ROUTING, "any other `%VARIABLE%` of Envoy", IGNORED, note="it is sent as written"
)
HTTP2_ROUTING: Final = _row(
    "`http2` and `grpc` services",
    "routes, splits, request timeouts and hash policies",
    IGNORED,
    note="connections are proxied as TCP, to the last route's heaviest split",
)
_row("`http2` and `grpc` services", "HTTP permissions and `JWT` in intentions", CLOSED)
HTTP2_RATE_LIMITS: Final = _row(
    "`http2` and `grpc` services", "`RateLimits`", IGNORED, note="connections are proxied as TCP"
)
TCP_REQUESTS: Final = _row(
    "`tcp` services",
    "`RateLimits`, `RequestTimeout`, hash policies with a `Field`",
    IGNORED,
    IGNORED,
    "TCP has no requests",
)
NAMESPACE: Final = _row(
    "routers, splitters, resolvers",
    "a `Namespace` other than `default`",
    IGNORED,
    IGNORED,
    "there is only one namespace",
)
_row(_RESOLVER, "`Subsets`, `Redirect`, `Failover`, `ConnectTimeout`, `RequestTimeout`")
_row(_RESOLVER, "`LoadBalancer`, `PrioritizeByLocality`")
NO_LOCALITY: Final = _row(
    _RESOLVER,
    "`PrioritizeByLocality` for a caller without a `Locality`",
    IGNORED,
    IGNORED,
    "this caller has no `Locality`; a native service never has one",
)
SOURCE_BEHIND_GATEWAY: Final = _row(
    _RESOLVER,
    "the client's own address as `SourceIP`, behind a terminating gateway",
    IGNORED,
    IGNORED,
    "the gateway hashes the calling proxy's address, except for HTTP from an edge gateway",
)
PEAK_EWMA: Final = _row(
    _RESOLVER, "the policy `peak_ewma`", envoy=IGNORED, note="`least_request` is used"
)
FAILOVER_ORDER: Final = _row(
    "resolvers, `proxy-defaults`",
    "the failover policy `order-by-locality`, `Regions`",
    IGNORED,
    IGNORED,
    "targets are tried in the order written",
)
_row("`service-intentions`", "`Action`, `Permissions`, `JWT`")
_row("`service-defaults`", "`RateLimits`, `MaxRequestHeadersKB`, `MaxInboundConnections`")
_row("`service-defaults`", "`UpstreamConfig`, `LocalConnectTimeoutMs`, `LocalRequestTimeoutMs`")
PROTOCOL: Final = _row(
    "`service-defaults`",
    "a `Protocol` other than `tcp`, `http`, `http2` or `grpc`",
    IGNORED,
    IGNORED,
    "the service is proxied as TCP",
)
_row("`service-defaults`", "`Destination`", note="a terminating gateway must be linked to it")
HTTP2_HOST: Final = _row(
    "`http2` and `grpc` services",
    "a host name in `Destination`",
    IGNORED,
    note="connections to it count as outside the mesh",
)
EXTERNAL_SNI: Final = _row("`service-defaults`", "`ExternalSNI`", IGNORED)
_row("registration", "`Weights`, `Locality`, Unix sockets")
_row(_DEFAULTS, "`Expose`, `AccessLogs`, `MutualTLSMode`, `Mode`, `TransparentProxy`")
_row(_DEFAULTS, "`MeshGateway.Mode`")
_row("`proxy-defaults`", "`Tracing`", note="the built-in proxy needs the extra `tracing`")
EXPOSED_HTTP2: Final = _row(
    _DEFAULTS, "an exposed path with `Protocol` `http2`", IGNORED, note="its port stays closed"
)
MESH_GATEWAY: Final = _row(
    _DEFAULTS,
    "`MeshGateway.Mode` `local` or `remote` while no mesh gateway is registered",
    IGNORED,
    IGNORED,
    "without a mesh gateway, instances in other datacenters are dialed directly",
)
_row(
    "`http` services",
    "upgrades, such as WebSocket",
    note="Envoy needs an uncommon protocol [by name](../reference/envoy-settings.md#upgrades), or "
    "it answers 403",
)
BALANCE: Final = _row(
    _DEFAULTS,
    "`balance_inbound_connections`, `balance_outbound_connections`",
    IGNORED,
    note="the kernel spreads connections over the workers",
)
ESCAPE_HATCH: Final = _row(_DEFAULTS, "`envoy_*` in `Config`, `Envoy*JSON`", IGNORED)
PUBLIC_LISTENER: Final = _row(_DEFAULTS, "`envoy_public_listener_json`", CLOSED)
EXTENSION: Final = _row(_DEFAULTS, "`builtin/lua` in `EnvoyExtensions`", IGNORED)
GUARD: Final = _row(_DEFAULTS, "`builtin/ext-authz`, or `builtin/lua` that is `Required`", CLOSED)
OTHER_EXTENSION: Final = _row(_DEFAULTS, "any other extension", IGNORED, IGNORED)
OTHER_GUARD: Final = _row(_DEFAULTS, "any other extension that is `Required`", CLOSED, CLOSED)
_row("`mesh`", "`TLS`, `HTTP`, `TransparentProxy`, `AllowEnablingPermissiveMutualTLS`")
OLD_TLS: Final = _row("`mesh`", "a `TLSMaxVersion` below `TLSv1_2`", CLOSED)
CERTIFICATE_PLUGIN: Final = _row(
    "`jwt-provider`",
    "`CaCertificateProviderInstance`",
    IGNORED,
    note="the keys are not fetched, so no token is valid",
)
VALIDATE_CLUSTERS: Final = _row("`mesh`", "`ValidateClusters`", IGNORED)
PEERING: Final = _row(
    "`mesh`, `exported-services`", "`Peering`, `Services`", IGNORED, IGNORED, "peering is not built"
)
_row(
    "gateways, their routes and certificates",
    "the whole entry",
    note="the gateway is an Envoy; either sidecar may be behind it, or call through it",
)

HTTP2: Final = frozenset({"http2", "grpc"})


@dataclass(frozen=True, slots=True)
class Use:
    """An occurrence of a setting that some data plane lacks."""

    setting: Setting
    field: str
    """Names it as the user wrote it."""
    outbound: bool = False
    """Whether it restricts the proxy's own calls too."""

    def message(self, *planes: DataPlane) -> str:
        """What happens to it with ``planes``, which all lack it in the same way."""
        names = " or ".join(plane.value for plane in planes)
        if self.setting.support(planes[0]) is CLOSED:
            what = "all connections" if self.outbound else "all inbound connections"
            return f"{self.field} is not supported by {names}, which therefore denies {what}"
        note = self.setting.note.replace("`", "")
        return f"{self.field} has no effect with {names}" + (f": {note}" if note else "")


def warnings(uses: Iterable[Use]) -> list[str]:
    """Warnings for `config write`, which does not know the data plane that will be used."""
    found = [
        use.message(*planes)
        for use in uses
        for lack in (CLOSED, IGNORED)
        if (planes := [plane for plane in DataPlane if use.setting.support(plane) is lack])
    ]
    return list(dict.fromkeys(found))


def interruptions(before: ProxyDefaults | None, after: ProxyDefaults | None) -> list[str]:
    """The warnings of the connections that Envoy closes when ``proxy-defaults`` changes."""

    def settings(entry: ProxyDefaults | None) -> tuple[object, object]:
        logs = entry.access_logs if entry else None
        switched = (AccessLogs(enabled=True, type=one) for one in ("", "stdout"))
        is_own = logs is not None and logs.enabled and logs not in switched
        return entry and entry.tracing, logs if is_own else None

    closed = {"Tracing": "HTTP connections", "AccessLogs": "TCP and HTTP connections"}
    return [
        f"{name} has changed, so Envoy closes its {what} after its --drain-time-s, with any request"
        " or stream that is still in progress"
        for (name, what), old, new in zip(
            closed.items(), settings(before), settings(after), strict=True
        )
        if old != new
    ]


def surviving_streams(service: str, protocol: str = "") -> list[str]:
    """The warning for a deny for ``service``, whose ``protocol`` may be unknown."""
    what = "stream" if protocol in {"http", *HTTP2} else "connection"
    return [
        f"if a denied caller keeps a {what} to {service} open and sends nothing, an Envoy in a"
        " container or from -bootstrap may close it together with all others, after its"
        " --drain-time-s"
    ]


def retargeted(before: Chain, after: Chain) -> list[str]:
    """The warning for a resolver that changes the target of TCP connections."""

    def cluster(chain: Chain) -> str | None:
        resolver = chain.nodes[chain.start_node].resolver
        return resolver.target if resolver else None

    if after.protocol in {"http", *HTTP2} or cluster(before) == cluster(after):
        return []
    return [
        f"callers close their open connections to {after.service_name} after 5s (Envoy: its"
        " --drain-time-s), since its target has changed"
    ]


# -- finding them ----------------------------------------------------------------------------------


def in_config(config: Mapping[str, Any], where: str = "") -> Iterator[Use]:
    """The uses in the opaque ``Config`` of a proxy or an upstream."""
    for key, value in sorted(config.items()):
        name = key.lower()
        if value and name == "envoy_public_listener_json":
            yield Use(PUBLIC_LISTENER, where + key)
        elif value and name.startswith("envoy_"):
            yield Use(ESCAPE_HATCH, where + key)
        elif value and name.startswith(("balance_inbound", "balance_outbound")):
            yield Use(BALANCE, where + key)


def in_extensions(extensions: Iterable[EnvoyExtension]) -> Iterator[Use]:
    """The uses among the extensions of a sidecar; those for gateways do not count."""
    for each in extensions:
        if extension_scope.SIDECAR not in extension_scope.proxy_types(each):
            continue
        built = each.name in extension_scope.SUPPORTED
        if extension_scope.restricts(each):
            outbound = extension_scope.OUTBOUND in extension_scope.directions(each)
            required = "required " if each.required else ""
            field = f'the {required}extension "{each.name}" in EnvoyExtensions'
            yield Use(GUARD if built else OTHER_GUARD, field, outbound)
        else:
            field = f'the extension "{each.name}" in EnvoyExtensions'
            yield Use(EXTENSION if built else OTHER_EXTENSION, field)


def in_expose(expose: Expose) -> Iterator[Use]:
    """The uses among exposed paths."""
    for each in expose.paths:
        if each.protocol == "http2" and not each.parsed_from_check:
            yield Use(EXPOSED_HTTP2, f"the exposed path {each.path} with the protocol http2")


def in_max_version(direction: str, version: object) -> Iterator[Use]:
    """The use of a maximum TLS version for ``Incoming`` or ``Outgoing`` connections."""
    if version in ("TLSv1_0", "TLSv1_1"):
        yield Use(OLD_TLS, f"TLS.{direction}.TLSMaxVersion {version}", direction == "Outgoing")


def in_provider(provider: JWTProvider) -> Iterator[Use]:
    """The uses in a ``jwt-provider`` entry."""
    remote = provider.json_web_key_set.remote if provider.json_web_key_set else None
    tls = remote.jwks_cluster.tls_certificates if remote and remote.jwks_cluster else None
    if tls is not None and tls.ca_certificate_provider_instance is not None:
        yield Use(CERTIFICATE_PLUGIN, f"CaCertificateProviderInstance of {provider.name}")


def in_rate_limits(limits: InstanceRateLimits, protocol: str) -> Iterator[Use]:
    """The use of rate limits by a service with ``protocol``."""
    if protocol != "http" and limits != InstanceRateLimits():
        setting = HTTP2_RATE_LIMITS if protocol in HTTP2 else TCP_REQUESTS
        yield Use(setting, f"RateLimits for the protocol {protocol}")


def in_destination(host: str, protocol: str) -> Iterator[Use]:
    """The use of ``host`` as an address of an external destination with ``protocol``."""
    if protocol in HTTP2 and not is_ip(host):
        yield Use(HTTP2_HOST, f"the Destination {host} for the protocol {protocol}")


def in_chain(chain: Chain, protocol: str) -> Iterator[Use]:
    """The uses in the routers, splitters and resolvers of an upstream with ``protocol``."""
    per_request = (
        None if protocol == "http" else HTTP2_ROUTING if protocol in HTTP2 else TCP_REQUESTS
    )
    for node in chain.nodes.values():
        target = chain.targets.get(node.resolver.target) if node.resolver else None
        name = target.service if target else node.name
        entry = f"service-{node.type}/{name.removesuffix('.default')}"
        legs = [
            *(r.definition.destination for r in node.routes),
            *(s.definition for s in node.splits),
        ]
        yield from _in_legs(legs, f"{entry}: ")
        if node.resolver is None:
            if protocol in HTTP2:
                yield Use(HTTP2_ROUTING, f"{entry} for the protocol {protocol}")
            continue
        balancer, failover = node.load_balancer, node.resolver.failover
        if per_request and node.resolver.request_timeout:
            yield Use(per_request, f"{entry}: RequestTimeout for the protocol {protocol}")
        if per_request and balancer and any(each.field for each in balancer.hash_policies):
            yield Use(per_request, f"{entry}: HashPolicies for the protocol {protocol}")
        if balancer and balancer.policy == "peak_ewma":
            yield Use(PEAK_EWMA, f"{entry}: the policy peak_ewma")
        yield from _in_failover(failover.policy if failover else None, f"{entry}: Failover.Policy")
    for target in chain.targets.values():
        if target.external:
            yield Use(EXTERNAL_SNI, f"service-defaults/{target.service}: ExternalSNI")


def without_locality(chain: Chain) -> Iterator[Use]:
    """The further uses in ``chain`` for a caller whose locality is unknown."""
    for target in chain.targets.values():
        if (prioritize := target.prioritize_by_locality) and prioritize.mode == "failover":
            yield Use(NO_LOCALITY, f"PrioritizeByLocality of {target.service}")


def behind_gateway(service: str, balancer: LoadBalancer | None) -> Iterator[Use]:
    """The further uses in the ``balancer`` of a service that a terminating gateway links."""
    if balancer and balancer.hashes_source:
        field = f"the client's own address as SourceIP of {service}, behind a terminating gateway,"
        yield Use(SOURCE_BEHIND_GATEWAY, field)


def _in_legs(legs: Iterable[RouteDestination | Split | None], where: str) -> Iterator[Use]:
    for leg in legs:
        for headers in filter(None, (leg.request_headers, leg.response_headers) if leg else ()):
            for name, value in (*headers.add.items(), *headers.set.items()):
                for variable in header_variables.unknown(value):
                    yield Use(HEADER_VARIABLE, f"{where}{variable} in the header {name}")


def _in_failover(policy: FailoverPolicy | None, field: str) -> Iterator[Use]:
    if policy is not None and (policy.mode == "order-by-locality" or policy.regions):
        yield Use(FAILOVER_ORDER, field)


def has_chain(entry: object) -> bool:
    """Whether ``entry`` shapes the chain of its name, so that :func:`in_chain` applies to it."""
    return isinstance(entry, ServiceDefaults | ServiceRouter | ServiceSplitter | ServiceResolver)


def in_entry(entry: object) -> Iterator[Use]:
    """The uses in a config entry, apart from those that :func:`in_chain` finds."""
    for namespace in sorted(set(_namespaces(entry)) - {"", "default"}):
        yield Use(NAMESPACE, f'Namespace "{namespace}"')
    if isinstance(entry, ServiceDefaults | ProxyDefaults):
        yield from in_extensions(entry.envoy_extensions)
        yield from in_expose(entry.expose)
    if isinstance(entry, ServiceDefaults):
        yield from _in_service_defaults(entry)
    elif isinstance(entry, ProxyDefaults):
        yield from in_config(entry.config or {}, "Config.")
        yield from _in_failover(entry.failover_policy, "FailoverPolicy")
    elif isinstance(entry, JWTProvider):
        yield from in_provider(entry)
    elif isinstance(entry, Mesh):
        for direction, tls in (entry.tls or {}).items():
            yield from in_max_version(direction, isinstance(tls, dict) and tls.get("TLSMaxVersion"))
        yield from [Use(VALIDATE_CLUSTERS, "ValidateClusters")] if entry.validate_clusters else ()
        yield from [Use(PEERING, "Peering")] if entry.peering else ()
    elif isinstance(entry, ExportedServices):
        yield Use(PEERING, "Services")


def _namespaces(entry: object) -> Iterator[str]:
    if isinstance(entry, ServiceRouter):
        yield from (each.destination.namespace for each in entry.routes or () if each.destination)
    elif isinstance(entry, ServiceSplitter):
        yield from (each.namespace for each in entry.splits or ())
    elif isinstance(entry, ServiceResolver):
        yield entry.redirect.namespace if entry.redirect else ""
        for failover in entry.failover.values():
            yield from (failover.namespace, *(each.namespace for each in failover.targets))


def _in_service_defaults(entry: ServiceDefaults) -> Iterator[Use]:
    if entry.protocol.lower() not in {"", "tcp", "http", *HTTP2}:
        yield Use(PROTOCOL, f'Protocol "{entry.protocol}"')
    if entry.rate_limits is not None:
        yield from in_rate_limits(entry.rate_limits.instance_level, entry.protocol.lower() or "tcp")
    for host in entry.destination.addresses if entry.destination else ():
        yield from in_destination(host, entry.protocol.lower())
    if entry.balance_inbound_connections:
        yield Use(BALANCE, "BalanceInboundConnections")
    config = entry.upstream_config
    for each in filter(None, (config.defaults, *config.overrides) if config else ()):
        where = f"Overrides[{each.name}]" if each.name else "Defaults"
        for setting, field, given in (
            (ESCAPE_HATCH, "EnvoyListenerJSON", each.envoy_listener_json),
            (ESCAPE_HATCH, "EnvoyClusterJSON", each.envoy_cluster_json),
            (BALANCE, "BalanceOutboundConnections", each.balance_outbound_connections),
        ):
            if given:
                yield Use(setting, f"UpstreamConfig.{where}.{field}")
