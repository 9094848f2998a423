"""The configuration snapshot: everything that a data plane, built-in or Envoy, needs.

A snapshot is immutable and replaces the previous one whole. Durations are in seconds. It is sent to
workers as MessagePack over a socket pair, and is never logged or stored: it holds a private key.
"""

from __future__ import annotations

from typing import Any, Final, override

import msgspec
from msgspec.structs import replace

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import (
    AccessLogs,
    EnvoyExtension,
    InstanceRateLimits,
    MeshSettings,
    TransparentProxy,
)
from lictor.connect.discovery.tracing import Tracing
from lictor.connect.discovery.traffic_entries import LoadBalancer
from lictor.connect.intentions.allow_label import AllowList
from lictor.connect.intentions.jwt_config import JWTProvider, JWTRequirement
from lictor.connect.intentions.match import DEFAULT_NS
from lictor.connect.intentions.permissions import Permission
from lictor.connect.records import Expose

TCP: Final = "tcp"
HTTP: Final = "http"
HTTP2: Final = frozenset({"http2", "grpc"})
"""Protocols that are proxied as TCP; their L7 features need Envoy."""
ATTEMPTS: Final = 3
"""Endpoints tried for one connection, and by default for one request."""
EPOCH_GRACE: Final = 5.0
"""Seconds that the connections of a former ``connection_epoch`` get to end. As in Envoy."""
GATEWAY_CONNECTION_AGE: Final = 8.0
"""Seconds. A mesh gateway chooses the instance for a whole connection, and cannot end one between
two requests. So callers replace theirs, within the 10 s for which a gateway drains by default.
"""
MAX_BYTES: Final = 16 << 20
"""Size limit of an encoded snapshot; a longer frame is not read."""

ROUND_ROBIN: Final = "round_robin"
RANDOM: Final = "random"
TRANSPARENT: Final = "transparent"
PERMISSIVE: Final = "permissive"
OUTBOUND_PORT: Final = 15001
"""The default port of a transparent proxy's outbound listener."""

PATIENT_TIMEOUT: Final = 20.0
"""Seconds to connect to a container that no other can replace: its proxy may be starting."""
JOIN_TIMEOUT: Final = 90.0
"""Seconds for which calls wait for a new container to join the mesh. An overloaded host that starts
several stacks has needed 40 s, and a program may not survive the reset of its first connection."""


class Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Base class of the snapshot's structs."""


class Address(Part, frozen=True):
    """A host and port, or a Unix socket."""

    host: str
    port: int
    path: str = ""
    """Of a Unix socket; the host is then empty and the port 0."""
    mode: str = ""
    """The octal permissions of a listener's socket file; empty leaves them to the umask."""
    dual_stack: bool = False
    """Whether a listener on ``0.0.0.0`` also accepts IPv6, where the host has it."""
    source: str = ""
    """The local IP address from which to dial it; empty leaves the choice to the kernel."""
    is_marked: bool = False
    """Whether to dial it with ``MESH_SEGMENT_SIZE``."""

    @override
    def __str__(self) -> str:
        if self.path:
            return f"unix:{self.path}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Locality(Part, frozen=True):
    """Where an instance runs: its own locality, or else its node's."""

    region: str = ""
    zone: str = ""


class Leaf(Part, frozen=True):
    """The proxy's leaf certificate, with its key and intermediates."""

    uri: str
    """The SPIFFE ID in it."""
    serial: str
    cert_pem: str
    key_pem: str
    valid_after: str
    """RFC 3339, as the agent wrote it."""
    valid_before: str

    @override
    def __repr__(self) -> str:
        return f"Leaf(uri={self.uri!r}, serial={self.serial!r})"


class Rule(Part, frozen=True):
    """An intention for the service; implements :class:`~lictor.connect.intentions.match.Rule`."""

    source: str
    destination: str
    action: str = ""
    permissions: tuple[Permission, ...] | None = None
    id: str = ""
    source_ns: str = DEFAULT_NS
    destination_ns: str = DEFAULT_NS
    jwt: JWTRequirement | None = None


class Policy(Part, frozen=True):
    """The authorization policy for inbound traffic."""

    rules: tuple[Rule, ...] = ()
    default_allow: bool = False
    """Applies if no rule matches."""
    index: int = 0
    """The Raft index at which the rules were read."""
    closed: str = ""
    """Why the proxy fails closed because the rules are stale; empty while they are fresh."""
    jwt_providers: tuple[JWTProvider, ...] = ()
    """Those that the rules name. A requirement of one that is missing is never met."""
    key_sets: dict[str, str] = msgspec.field(default_factory=dict)
    """The providers' JSON Web Key Sets by name, for a data plane that does not load them itself."""
    is_revoked: bool = False
    """Whether it is closed for a rejected credential, which also ends outbound mesh traffic."""
    allow_list: AllowList | None = None
    """The container's label ``lictor.allow``, which narrows what the rules allow."""


class Public(Part, frozen=True):
    """The public (inbound) listener and the local application behind it."""

    bind: Address
    app: Address
    protocol: str = TCP
    """``tcp``, ``http``, ``http2`` or ``grpc``; anything else counts as ``tcp``."""
    connect_timeout: float = 5.0
    """To the application."""
    request_timeout: float = 15.0
    """Until the application starts its HTTP response; 0 is no timeout."""
    max_connections: int = 0
    """0 leaves only the worker's limit."""
    idle_timeout: float | None = None
    """For an HTTP request without any bytes; ``None`` is the default, 0 is no timeout."""
    rate_limits: InstanceRateLimits = InstanceRateLimits()
    upgrade_types: tuple[str, ...] = ()
    """The uncommon protocols that the service upgrades to; only Envoy needs them."""


class Endpoint(Part, frozen=True):
    """A mesh-capable instance."""

    host: str
    port: int
    identity: str
    """The SPIFFE ID that it must present."""
    node: str = ""
    service_id: str = ""
    weight: int = 1
    locality: Locality = Locality()
    priority: int = 0
    """With ``PrioritizeByLocality``: 0 in the caller's zone, 1 in its region, else 2.

    The lowest priority that has usable endpoints gets the traffic. There may be gaps.
    """
    sni: str = ""
    """For a terminating or mesh gateway: the name by which it routes."""
    is_critical: bool = False
    """Whether it is a neighbor that is used only because no instance is healthy."""
    is_marked: bool = False
    """Whether it is a pod with a public port, at which only a marked call reaches the proxy."""

    @property
    def key(self) -> tuple[str, int, str]:
        """The address and identity, which identify the endpoint; for a gateway, the SNI."""
        return (self.host, self.port, self.sni or self.identity)


class Cluster(Part, frozen=True):
    """The endpoints behind one target of a discovery chain, or behind a prepared query."""

    name: str
    """A target's id, or the query's name."""
    sni: str
    endpoints: tuple[Endpoint, ...] = ()
    connect_timeout: float = 5.0
    identity: str = ""
    """The SPIFFE ID of the target; empty for a query, where only the endpoints have one."""
    mesh_gateway: str = ""
    """``local`` or ``remote`` if traffic should leave the datacenter through a mesh gateway."""
    bypasses_gateway: bool = False
    """Whether it does not, because none is registered."""
    label: str = ""
    """Once the trust domain has changed: ``sni`` in the first one. Envoy knows it by that name."""

    @property
    def max_connection_age(self) -> float:
        """Seconds after which an HTTP connection gets no further request; 0 is unlimited."""
        return GATEWAY_CONNECTION_AGE if self.mesh_gateway and not self.bypasses_gateway else 0.0


class Ejection(Part, frozen=True):
    """Outlier detection (passive health check) settings."""

    max_failures: int = 5
    interval: float = 0.0
    """The window in seconds for those failures; 0 is unlimited."""
    enforcing: int = 100
    """The probability of ejection, in percent."""
    base_time: float = 30.0
    max_percent: int = 10


class Neighbor(Part, frozen=True):
    """A running container that shares a network with the proxy's own."""

    proxy_id: str
    hosts: tuple[str, ...]
    """The container's addresses in the networks that it shares with the caller, IPv4 first."""
    port: int = 0
    """The declared port; 0 if it has none."""
    is_balanced: bool = False
    """Whether calls to the declared port are always spread over the service."""
    other_ports: tuple[int, ...] = ()
    """The further ports that it exposes to the mesh. Those that it does not expose work too."""
    public: tuple[int, ...] = ()
    """The ports that take plain TCP, so that a call to one passes through."""


class LocalPeer(Part, frozen=True):
    """A neighbor that the caller's own node proxy serves, so that a call to it takes one hop."""

    hosts: tuple[str, ...]
    """The neighbor's addresses in the networks that it shares with the caller."""
    closed: tuple[int, ...] = ()
    """The ports that are closed to the mesh."""


class OwnContainer(Part, frozen=True):
    """The container or pod that a proxy serves with all its ports."""

    inbound: Address | None = None
    """The listener to which the kernel redirects the mesh's calls to all but the declared port."""
    addresses: tuple[str, ...] = ()
    listening: tuple[str, ...] = ()
    """The ``addresses`` at which the program listens on its declared port."""
    local_peers: dict[str, LocalPeer] = msgspec.field(default_factory=dict)
    """The neighbors that the same node proxy serves, by proxy ID."""
    awaited: tuple[str, ...] = ()
    """The addresses of neighbors that are starting. A call to one waits."""
    follows_calls: bool = False
    """Whether the snapshot has only the services that were called, as a pod's does."""


class Upstream(Part, frozen=True):
    """A service that the application calls through a local listener."""

    name: str
    bind: Address
    kind: str = "service"
    """``service`` or ``prepared_query``."""
    datacenter: str = ""
    protocol: str = TCP
    balance: str = ROUND_ROBIN
    clusters: dict[str, Cluster] = msgspec.field(default_factory=dict)
    """By name."""
    order: tuple[str, ...] = ()
    """Cluster names in failover order, for TCP; the first with endpoints is used."""
    chain: Chain | None = None
    """Routes and splits, for HTTP. Its targets are names of clusters."""
    ejection: Ejection = Ejection()
    max_connections: int = 0
    """0 leaves only the worker's limit; likewise below."""
    max_pending_requests: int = 0
    max_concurrent_requests: int = 0
    config: dict[str, Any] = msgspec.field(default_factory=dict)
    """The upstream's opaque ``Config``, merged with the defaults; has the escape hatches."""
    implicit: bool = False
    """Whether intentions, not the registration, make it an upstream. It has no listener then."""
    virtual_addresses: tuple[str, ...] = ()
    """For a transparent proxy: the IP addresses that mean this upstream, at any port."""
    neighbor_addresses: tuple[Address, ...] = ()
    """For a transparent proxy: the addresses and ports of containers that mean this upstream."""
    part: str = ""
    """Set if this serves only ``neighbor_addresses``, after the whole upstream of that name."""
    containers: tuple[Neighbor, ...] = ()
    """For a transparent proxy: a call to another port of these goes there, with mutual TLS."""
    identity: str = ""
    """The SPIFFE ID that the ``containers`` must present."""
    has_default_timeout: bool = True
    """Whether a request times out although no config entry says so. A container's does not."""
    dialed_directly: tuple[Endpoint, ...] = ()
    """For a transparent proxy: the instances that may be dialed by their own IP address."""
    external: Address | None = None
    """For a transparent proxy: the address of a ``Destination`` that this upstream is for."""
    has_retry_filter: bool = False
    """For Envoy: whether its clusters have the filter that keeps the retry budgets of routes."""

    @property
    def load_balancer(self) -> LoadBalancer | None:
        """The ``LoadBalancer`` of the resolver that ``order`` comes from."""
        for node in self.chain.nodes.values() if self.chain else ():
            if node.resolver is not None and node.resolver.targets == self.order:
                return node.load_balancer
        return None

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        """The endpoints of :attr:`serving`."""
        return cluster.endpoints if (cluster := self.serving) else ()

    @property
    def serving(self) -> Cluster | None:
        """The first cluster in ``order`` that has endpoints."""
        return next((each for name in self.order if (each := self.clusters[name]).endpoints), None)

    def within_reach(self, order: tuple[str, ...]) -> list[Cluster]:
        """The clusters of ``order`` that have endpoints, as many as :data:`ATTEMPTS` can get to.

        The first serves. A retry goes on to the next once it has tried every endpoint, since a
        sidecar that has stopped is listed until its health check fails.
        """
        found: list[Cluster] = []
        for name in order:
            if self.clusters[name].endpoints and sum(len(c.endpoints) for c in found) < ATTEMPTS:
                found.append(self.clusters[name])
        return found

    def without_endpoints(self) -> Upstream:
        """Its settings, which a change of instances does not affect."""
        clusters = {name: replace(each, endpoints=()) for name, each in self.clusters.items()}
        return replace(self, clusters=clusters, dialed_directly=())


class Bounds(Part, frozen=True):
    """The limits and timeouts of one worker."""

    handshake_timeout: float = 10.0
    idle_timeout: float = 0.0
    """For a connection that is idle in both directions; 0 is no timeout."""
    drain_timeout: float = 10.0
    """How long connections may continue after shutdown begins."""
    max_connections: int = 8192
    """Lowered to fit the file descriptor limit."""
    max_handshakes: int = 64
    """Inbound connections not yet authorized; also outbound ones waiting for an endpoint.

    The rest wait in the accept queue: a worker completes only some hundred handshakes a second,
    and a client that waits too long for one gives up.
    """


class Snapshot(Part, frozen=True):
    """The complete configuration of a proxy."""

    version: int
    """Increases with each snapshot."""
    proxy_id: str
    service: str
    datacenter: str
    trust_domain: str
    roots_pem: tuple[str, ...]
    """The trusted roots, including old ones that still have valid leaves."""
    leaf: Leaf
    policy: Policy = Policy()
    public: Public | None = None
    """``None`` if the proxy only serves upstreams."""
    upstreams: tuple[Upstream, ...] = ()
    bounds: Bounds = Bounds()
    access_log: bool = False
    """Whether to log every connection and request, not only failed ones."""
    logged_headers: tuple[str, ...] = ()
    """The headers that access log entries must have."""
    locality: Locality = Locality()
    config: dict[str, Any] = msgspec.field(default_factory=dict)
    """The proxy's opaque ``Config``, merged with the defaults; has the escape hatches."""
    extensions: tuple[EnvoyExtension, ...] = ()
    """Those of ``proxy-defaults``, ``service-defaults`` and the registration, in this order."""
    mesh: MeshSettings = MeshSettings()
    mode: str = ""
    """``transparent``, ``direct`` or empty. Merged with the defaults, like the fields below."""
    transparent_proxy: TransparentProxy = TransparentProxy()
    mutual_tls_mode: str = ""
    """``permissive`` only while the mesh entry allows that."""
    expose: Expose = Expose()
    """Includes the paths of exposed checks (``parsed_from_check``)."""
    agent_address: str = ""
    """With exposed checks: besides loopback, the only address from which they may be requested."""
    access_logs: AccessLogs = AccessLogs()
    max_request_headers_kb: int = 0
    """The limit on the head of an HTTP request, on every listener; 0 is the default."""
    native_rate_limits: InstanceRateLimits = InstanceRateLimits()
    """The service's limits if there is no ``public`` listener, which otherwise has them."""
    other_trust_domains: tuple[str, ...] = ()
    """While the trust domain changes: the others whose services are accepted."""
    first_trust_domain: str = ""
    """The datacenter's original one, if that is not ``trust_domain``."""
    withheld: dict[str, str] = msgspec.field(default_factory=dict)
    """The addresses at which the built-in proxy must not listen, and why; empty while it asks."""
    tracing: Tracing | None = None
    connection_epoch: int = 0
    """When it changes, all mesh connections close: the operator has asked for that."""
    container: OwnContainer | None = None

    def retires_root_of(self, before: Snapshot) -> bool:
        """Whether it lacks a root that ``before`` has."""
        return not set(before.roots_pem) <= set(self.roots_pem)

    def exposed_address(self, port: int) -> Address:
        """Where the built-in proxy serves an exposed path: at the host of the public listener."""
        if self.public is not None and self.public.bind.host:
            return msgspec.structs.replace(self.public.bind, port=port)
        if isinstance(host := self.config.get("bind_address"), str) and host:
            return Address(host=host, port=port)
        return Address(host="0.0.0.0", port=port, dual_stack=True)  # noqa: S104 - as Consul

    @property
    def trust_domains(self) -> tuple[str, ...]:
        """All whose services are accepted, in an order that a switch between them leaves alone."""
        return tuple(sorted({self.trust_domain, *self.other_trust_domains}))


def containers_by_host(snapshot: Snapshot) -> dict[str, str]:
    """The proxy ID of each neighbor and of the sidecar's own container, by their addresses."""
    others = (one for upstream in snapshot.upstreams for one in upstream.containers)
    own = snapshot.container.addresses if snapshot.container else ()
    found = {host: one.proxy_id for one in others for host in one.hosts}
    return found | dict.fromkeys(own, snapshot.proxy_id)
