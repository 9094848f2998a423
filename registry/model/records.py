"""The records of the state store: frozen structs with Consul's JSON field names.

A record is replaced, never mutated, and so are its maps. Any thread may hold, share and encode it.

JSON fields appear in declaration order. A field that Consul omits when empty has a default here
(``omit_defaults``); a field that Consul always prints has none. A field that a subclass declares
again keeps its position.

Source: field order and spelling of Consul 1.8's catalog objects, as observed on the wire.
"""

from __future__ import annotations

import re
from typing import Any, Final, Literal, TypeAlias, override

import msgspec

from lictor.connect.discovery.config_entries import AccessLogs as AccessLogs
from lictor.connect.discovery.config_entries import AnyEntry
from lictor.connect.discovery.config_entries import EnvoyExtension as EnvoyExtension
from lictor.connect.discovery.config_entries import TransparentProxy as TransparentProxy
from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.intentions.match import DEFAULT_NS
from lictor.connect.intentions.permissions import Permission
from lictor.connect.records import UNNAMED, DefaultName, ProxyFields, ServiceFields, UpstreamFields
from lictor.connect.records import Expose as Expose
from lictor.connect.records import ExposePath as ExposePath
from lictor.connect.records import Locality as Locality
from lictor.connect.records import MeshGateway as MeshGateway
from lictor.connect.records import Record as Record
from lictor.registry.membership.coordinates import Coordinate

Health: TypeAlias = Literal["passing", "warning", "critical"]
"""A check status. A catalog registration may hold any other string, which hides no instance."""

PASSING: Final = "passing"
WARNING: Final = "warning"
CRITICAL: Final = "critical"
MAINTENANCE: Final = "maintenance"

NODE_MAINTENANCE: Final = "_node_maintenance"
SERVICE_MAINTENANCE_PREFIX: Final = "_service_maintenance:"
SERF_HEALTH: Final = "serfHealth"
SESSION_CHECK: Final = "session"


class Node(Record, frozen=True, kw_only=True):
    """A catalog node. Primary key: the lower-cased name."""

    id: str
    """A UUID, or empty for an externally registered node."""
    name: str = msgspec.field(name="Node")
    """The node's name, unique in its datacenter in any letter case."""
    address: str
    """The node's IP address or host name."""
    datacenter: str
    """The datacenter that the node is in."""
    tagged_addresses: dict[str, str] | None
    """Further addresses of the node by network, such as ``lan`` and ``wan``."""
    meta: dict[str, str] | None
    """The node's own keys and values, which ``?node-meta`` selects by."""
    locality: Locality | None = None
    """The region and zone in which the node runs."""
    create_index: int
    modify_index: int


class Weights(Record, frozen=True, kw_only=True):
    """DNS SRV weights by health."""

    passing: int
    """The instance's weight while all its checks pass."""
    warning: int
    """Its weight while a check warns."""


DEFAULT_WEIGHTS: Final = Weights(passing=1, warning=1)


class ServiceAddress(Record, frozen=True, kw_only=True):
    """An address under a tag such as ``lan`` or ``wan``.

    Fields as in :class:`~lictor.connect.records.AddressDefinition`.
    """

    address: str
    port: int


class ServicePort(Record, frozen=True, kw_only=True):
    """One of the named ports of an instance. Since Consul 1.22."""

    name: str
    """Required. What DNS lookups call the port; unique in the instance."""
    port: int
    """Required. The port number, from 1 to 65535."""
    default: bool = msgspec.field(default_factory=bool)
    """Makes this port the instance's ``Port``. Set it on exactly one port.

    Uses a factory so that it is always printed.
    """


class Upstream(UpstreamFields, frozen=True, kw_only=True):
    """A service that a sidecar dials on its workload's behalf.

    Fields as in :class:`~lictor.connect.records.UpstreamDefinition`.
    """

    destination_type: str
    destination_name: str
    datacenter: str
    local_bind_port: int
    config: dict[str, Any] | None
    mesh_gateway: MeshGateway
    local_bind_socket_path: str = ""
    local_bind_socket_mode: str = ""


class Proxy(ProxyFields, frozen=True, kw_only=True):
    """The proxy configuration of a service instance.

    Fields as in :class:`~lictor.registry.model.definitions.ProxyDefinition`.
    """

    mode: str = ""
    transparent_proxy: TransparentProxy | None = None
    config: dict[str, Any] | None = None
    upstreams: tuple[Upstream, ...] = ()
    mesh_gateway: MeshGateway
    expose: Expose
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    access_logs: AccessLogs | None = None
    local_service_socket_path: str = ""


NO_PROXY: Final = Proxy(mesh_gateway=MeshGateway(), expose=Expose())


class Connect(Record, frozen=True, kw_only=True):
    """Mesh settings of an instance.

    Fields as in :class:`~lictor.registry.model.definitions.ConnectDefinition`.
    """

    native: bool = False


NO_CONNECT: Final = Connect()


class NodeService(ServiceFields, frozen=True, kw_only=True):
    """A service instance without its node, as ``Service`` in health answers.

    Fields as in :class:`~lictor.registry.model.definitions.ServiceDefinition`.
    """

    id: str
    name: str = msgspec.field(name="Service")
    """The service name that clients look up."""
    tags: tuple[str, ...] | None
    address: str
    tagged_addresses: dict[str, ServiceAddress] | None = None
    meta: dict[str, str] | None
    """The keys and values that the instance was registered with."""
    port: int
    socket_path: str = ""
    weights: Weights
    enable_tag_override: bool
    proxy: Proxy
    connect: Connect
    locality: Locality | None = None
    create_index: int
    modify_index: int
    ports: tuple[ServicePort, ...] = ()


def bare_service(service_id: str, name: str) -> NodeService:
    """An instance that has only its ID and its service's name."""
    return NodeService(
        id=service_id,
        name=name,
        tags=None,
        address="",
        meta=None,
        port=0,
        weights=DEFAULT_WEIGHTS,
        enable_tag_override=False,
        proxy=NO_PROXY,
        connect=NO_CONNECT,
        create_index=0,
        modify_index=0,
    )


class ServiceInstance(Record, frozen=True, kw_only=True):
    """A service instance on a node. Primary key: (lower-cased node, instance ID)."""

    node: str
    """The node's name in its registered letter case."""
    service: NodeService


class CheckDefinitionFields(Record, frozen=True, kw_only=True):
    """The base of an externally registered check's definition, as it is sent and as it is stored.

    The two forms differ only in the type of their durations.

    Fields as in :class:`~lictor.registry.model.definitions.CheckRules`.
    """

    interval: str | int = ""
    """How often the external monitor should run the check."""
    output_max_size: int = 0
    """How many bytes of output the monitor should keep."""
    timeout: str | int = ""
    """How long the monitor should wait for a result."""
    deregister_critical_service_after: str | int = ""
    """When the monitor should deregister a critical instance. Lictor does not do it."""
    http: str = ""
    """The URL for an HTTP check."""
    tls_server_name: str = ""
    tls_skip_verify: bool = False
    header: dict[str, list[str]] | None = None
    method: str = ""
    body: str = ""
    tcp: str = ""
    """The ``host:port`` for a TCP check."""
    script_args: tuple[str, ...] = ()
    """The program and arguments of a script check."""
    docker_container_id: str = ""
    """The container in which ``ScriptArgs`` runs."""
    shell: str = ""
    """The shell to use in that container."""
    grpc: str = ""
    """The ``host:port/service`` for a gRPC check."""
    grpc_use_tls: bool = msgspec.field(name="GRPCUseTLS", default=False)
    alias_node: str = ""
    """The node whose status an alias check copies."""
    alias_service: str = ""
    """The ID of the instance whose status an alias check copies."""
    ttl: int = 0
    """How often a status report is expected; in a response, nanoseconds. Lictor does not enforce
    it.
    """
    tcp_use_tls: bool = False
    udp: str = ""
    """The ``host:port`` for a UDP check."""
    h2ping: str = msgspec.field(name="H2PING", default="")
    """The ``host:port`` for an HTTP/2 ping."""
    h2ping_use_tls: bool = msgspec.field(name="H2PingUseTLS", default=False)
    os_service: str = msgspec.field(name="OSService", default="")
    """The system service whose state is checked."""
    disable_redirects: bool = False
    session_name: str = ""
    """The one field that Lictor acts on: the check passes when a session of this name is created on
    its node, and turns critical when that session ends.
    """


class CheckDefinition(CheckDefinitionFields, frozen=True, kw_only=True):
    """The definition of an externally registered check. Servers store it but do not run it.

    Durations are Go duration strings (``"10s"``), except for the TTL.
    """

    interval: str = ""
    timeout: str = ""
    deregister_critical_service_after: str = ""


NO_DEFINITION: Final = CheckDefinition()


class HealthCheck(Record, frozen=True, kw_only=True):
    """A check's last result. Primary key: (lower-cased node, check id)."""

    node: str
    """The name of the node that the check is on."""
    check_id: str = msgspec.field(name="CheckID")
    """Identifies the check on its node. ``serfHealth`` shows whether the node's agent is alive."""
    name: str
    """The check's label for people."""
    status: str
    """``passing``, ``warning`` or ``critical``."""
    notes: str
    """Free text from the check's definition."""
    output: str
    """What the last run or report said, such as a response or an error."""
    service_id: str
    """The ID of the instance that it checks; empty for a check of the whole node."""
    service_name: str
    """The name of that instance's service."""
    service_tags: tuple[str, ...] | None
    """The tags of that instance."""
    type: str
    """How it is checked, such as ``http``, ``tcp``, ``script``, ``ttl`` or ``maintenance``."""
    definition: CheckDefinition
    """For a check that was registered in the catalog, how an external monitor should run it. Lictor
    does not run it.
    """
    create_index: int
    modify_index: int
    interval: str = ""
    """How often its agent runs it, such as ``10s``. Changing it in the catalog has no effect."""
    timeout: str = ""
    """The timeout in its definition. Changing it in the catalog has no effect."""
    exposed_port: int = 0
    """The port on which the service's sidecar exposes the check."""

    @property
    def followed_session(self) -> str:
        """The name of the session whose existence is this check's status; empty for none."""
        return self.definition.session_name if self.type == SESSION_CHECK else ""


class CheckServiceNode(Record, frozen=True, kw_only=True):
    """A service instance with its node and health checks, node checks first."""

    node: Node
    """The node that the instance runs on."""
    service: NodeService
    """The instance, with its address and port."""
    checks: tuple[HealthCheck, ...]
    """The node's checks, then the instance's. The worst status is the instance's health."""


class VirtualAddress(Record, frozen=True, kw_only=True):
    """The virtual IP of a service, by lower-cased name, for transparent proxies."""

    service: str
    address: str
    create_index: int = 0
    modify_index: int = 0
    manual: tuple[str, ...] = ()
    """Further addresses that an operator assigned, such as a Kubernetes ClusterIP."""


class Feature(Record, frozen=True, kw_only=True):
    """A change to how commands are applied, which the leader enables once every server has it."""

    name: str
    create_index: int = 0
    modify_index: int = 0


class UsedSeeds(Record, frozen=True, kw_only=True):
    """What no server's configuration may create again. There is at most one such record."""

    names: tuple[str, ...] = ()
    """Also the cluster's former IDs; see ``registry/snapshots/former_ids.py``."""
    revoked: tuple[str, ...] = ()
    """The names of other deleted management tokens, oldest first."""
    displaced: tuple[str, ...] = ()
    """The accessor IDs of the tokens that a restore removed. A later one may bring them back."""
    create_index: int = 0
    modify_index: int = 0


LOCK_FLAGS: Final = 0x2DDCCBC058A50C18
"""The flags of the key of a lock. Source: Consul's API client."""

SEMAPHORE_FLAGS: Final = 0xE0F69A2BAA414DE0
"""The flags of the keys of a semaphore. Source: Consul's API client."""


class KVEntry(Record, frozen=True, kw_only=True):
    """One key. JSON shows the value in base64, ``null`` when empty."""

    lock_index: int
    """How many times the key's lock has been acquired."""
    key: str
    """The key's full name, without a leading slash."""
    flags: int
    """An unsigned 64-bit number that the writer stored with the value, for its own use."""
    value: bytes | None
    """The stored bytes; ``null`` if there are none."""
    session: str = ""
    """The ID of the session that holds the key's lock; absent if it is free."""
    create_index: int
    modify_index: int


class SessionServiceCheck(Record, frozen=True, kw_only=True):
    """A service check that a session depends on."""

    id: str
    """The ID of a check on the session's node."""
    namespace: str
    """Leave it empty: only the namespace ``default`` exists."""


class Session(Record, frozen=True, kw_only=True):
    """A client's lease on keys; ends with its TTL, its node or any of its checks."""

    id: str
    """The UUID with which to renew the session and to acquire locks."""
    name: str
    """A label for people. It need not be unique."""
    node: str
    """The node that the session belongs to. The session ends if the node is deregistered."""
    lock_delay: int
    """Nanoseconds for which its keys cannot be locked again after the session ends."""
    behavior: str
    """What happens to its locked keys when it ends: ``release`` or ``delete``.
    Default: ``release``.
    """
    ttl: str = msgspec.field(name="TTL")
    """The time within which it must be renewed, such as ``30s``; empty if it needs no renewal."""
    node_checks: tuple[str, ...] | None
    """IDs of the node's checks. The session ends when one turns critical or is removed.
    Default: ``["serfHealth"]``, the agent's liveness.
    """
    service_checks: tuple[SessionServiceCheck, ...] | None
    """Checks of service instances that end the session in the same way."""
    checks: tuple[str, ...] | None = None
    """Further node checks, if they were given under this older name."""
    create_index: int
    modify_index: int

    @property
    def check_ids(self) -> tuple[str, ...]:
        """The IDs of all checks that the session depends on, once each, in validation order."""
        service_checks = (check.id for check in self.service_checks or ())
        return tuple(
            dict.fromkeys((*(self.checks or ()), *(self.node_checks or ()), *service_checks))
        )


class NodeCoordinate(Record, frozen=True, kw_only=True):
    """A node's network coordinate. Primary key: node and segment."""

    node: str
    segment: str = ""
    coord: Coordinate = Coordinate()
    create_index: int = 0
    modify_index: int = 0


class SourceIntention(Record, frozen=True, kw_only=True):
    """One intention of a destination, for the source ``name``."""

    name: str
    """Required. The calling service, or ``*`` for all. An exact name wins over ``*``."""
    namespace: str = ""
    """``default`` or ``*``. A stored source in another namespace matches no service.

    Empty for the default namespace, unless an entry named it; ``ns`` resolves it.
    """
    action: str = ""
    """``allow`` or ``deny``. Set this or ``Permissions``."""
    precedence: int
    """Read-only. How specific the intention is, from 1 to 9. The highest that matches decides."""
    type: str
    """Only ``consul`` exists. Default: ``consul``."""
    description: str = ""
    """Free text for people, up to 512 characters."""
    permissions: tuple[Permission, ...] | None = None
    """Decisions on single HTTP requests. The first that matches decides. A list that ends with
    an allow denies all other requests. Not for the destination ``*``.
    """
    legacy_id: str = msgspec.field(name="LegacyID", default="")
    """Read-only. The ID of an intention that the intentions API wrote. Such a source also has a
    ``LegacyCreateTime`` and a ``LegacyUpdateTime``, in RFC 3339.
    """
    legacy_meta: dict[str, str] | None = None
    """Read-only. The ``Meta`` that the intentions API stored."""
    legacy_create_time: int = 0
    """Internal.

    Nanoseconds since the Unix epoch, like the next field. Responses print both as text, and an
    entry omits them for a source without an ID.
    """
    legacy_update_time: int = 0
    """Internal."""
    partition: DefaultName = UNNAMED

    @property
    def ns(self) -> str:
        """The namespace of ``name``."""
        return self.namespace or DEFAULT_NS


class ServiceIntentions(
    Record, frozen=True, kw_only=True, tag_field="Kind", tag="service-intentions"
):
    """All intentions of one destination: its ``service-intentions`` config entry."""

    name: str
    """Required. The service that is called, or ``*`` for all."""
    namespace: str = ""
    """Read-only. The destination's namespace, if the intentions API was given one.

    Empty for the default namespace; ``ns`` resolves it.
    """
    meta: dict[str, str] | None = None
    """Your own keys and values: up to 64 pairs."""
    sources: tuple[SourceIntention, ...]
    """Required. The callers, each named once. A write replaces the whole list."""
    create_index: int
    modify_index: int
    jwt: JWTRequirement | None = msgspec.field(name="JWT", default=None)
    """Requires a JSON Web Token of every request that one of the sources allows."""

    @property
    def ns(self) -> str:
        """The namespace of the destination."""
        return self.namespace or DEFAULT_NS


def destination_key(name: str, namespace: str = DEFAULT_NS) -> str | tuple[str, str]:
    """The primary key of a destination's intentions; just the name in the default namespace."""
    plain, where = name.lower(), namespace.lower()
    return plain if where == DEFAULT_NS else (where, plain)


AnyConfigEntry: TypeAlias = AnyEntry | ServiceIntentions
"""A config entry of any kind."""


class CARoot(Record, frozen=True, kw_only=True):
    """A CA root certificate, active or rotated out. Primary key: its fingerprint."""

    id: str
    """The certificate's fingerprint."""
    name: str
    """The root's label for people."""
    serial_number: int
    """The certificate's serial number."""
    signing_key_id: str
    """Identifies the key that signs leaf certificates."""
    external_trust_domain: str
    """The cluster's UUID."""
    not_before: str
    """When the certificate becomes valid, in RFC 3339."""
    not_after: str
    """When it expires, in RFC 3339."""
    root_cert: str
    """The certificate, as PEM."""
    intermediate_certs: tuple[str, ...] | None
    """PEM; sent with every leaf, so that peers that trust only an older root can verify it."""
    active: bool
    """Whether new certificates are signed under this root."""
    private_key_type: str
    """The algorithm of its key: ``ec`` or ``rsa``."""
    private_key_bits: int
    """The size of its key."""
    create_index: int
    modify_index: int
    replaces: tuple[str, ...] = ()
    """After ``lictor operator rotate mesh-root``, the IDs of the roots that it retires."""
    connection_epoch: int = 0
    """Raised by a rotation that closes connections; they close when no root has a lower one."""


class CASigner(Record, frozen=True, kw_only=True):
    """The private state of a CA root. Never returned, logged or stored in the history."""

    root: str
    """The root's fingerprint, the primary key."""
    private_key: str
    """PEM; empty once the root was rotated out, or if ``provider`` holds it."""
    rotated_out_at: int
    """Nanoseconds since the Unix epoch; 0 while it is active."""
    create_index: int
    modify_index: int
    provider: str = ""
    """The external provider that signs, with the root's last intermediate; empty for our own."""
    intermediate: str = ""
    """PEM. If set, the root's key is in another datacenter, and the key here is this one's."""
    is_copy: bool = False
    """Whether the root is only trusted: no leaf was signed under it here."""

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"CASigner(root={self.root!r})"


class CAConfiguration(Record, frozen=True, kw_only=True):
    """The CA configuration; a singleton. May contain an operator's private key."""

    provider: str
    """Required. Who signs certificates: ``consul`` for the servers themselves, or ``vault``."""
    config: dict[str, Any] | None
    """The provider's settings, such as ``LeafCertTTL``, ``PrivateKeyType`` and ``RootCert``."""
    state: dict[str, str] | None
    """What the provider records for itself. A write cannot change it."""
    force_without_cross_signing: bool
    """Rotate the root even if the old one cannot cross-sign it. Connections can then fail until
    every proxy has the new root.
    """
    create_index: int
    modify_index: int

    @override
    def __repr__(self) -> str:
        return f"CAConfiguration(provider={self.provider!r})"


class CATrust(Record, frozen=True, kw_only=True):
    """The CA state that survives root rotation; a singleton."""

    cluster_id: str
    """The UUID from which the trust domain is derived."""
    serial: int
    """The last serial number allocated."""
    create_index: int
    modify_index: int


class CADomains(Record, frozen=True, kw_only=True):
    """The trust domains of a datacenter that joined its primary, as cluster IDs; a singleton."""

    first: str
    """The one that it had before its first join."""
    accepted: tuple[str, ...] = ()
    """Those whose leaves are accepted, besides that of the active root."""
    joining: str = ""
    """The primary's, until the leaves are replaced."""
    written_at: int = 0
    """Nanoseconds since the Unix epoch; set by the command."""
    create_index: int = 0
    modify_index: int = 0


UUID_TEXT: Final = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
"""The only UUID format that Consul accepts."""


class AutopilotSettings(Record, frozen=True, kw_only=True):
    """The autopilot configuration; a singleton. Durations are nanoseconds."""

    cleanup_dead_servers: bool
    last_contact_threshold: int
    max_trailing_logs: int
    min_quorum: int
    server_stabilization_time: int
    redundancy_zone_tag: str
    """This and the following fields are for Consul Enterprise: stored, but without effect."""
    disable_upgrade_migration: bool
    upgrade_version_tag: str
    create_index: int
    modify_index: int
