"""The base record type, and the structs that the mesh shares with the catalog.

A record is frozen. Its JSON has Consul's Go field names in declaration order, and omits defaults.
"""

from __future__ import annotations

from functools import cache
from typing import Any, Final, NamedTuple, NewType

import msgspec

OUTBOUND_ONLY: Final = "lictor-outbound-only"
"""A key in the metadata of a proxy that accepts no connections. Mesh discovery leaves it out."""
INBOUND_PORT: Final = "lictor_inbound_port"
"""A key in the ``Config`` of a container's or a pod's proxy: its listener for undeclared ports."""
READY_CHECK: Final = "Program is ready"
"""The name of the check to which ``lictor run`` reports its program's health."""
OPEN_NOTE: Final = "Open around the mesh: "
OLD_UNIT_NOTE: Final = "Its unit cannot close the port"
LOOPBACK_NOTE: Final = "Listens only on loopback: "
KEYS_REFUSED_NOTE: Final = "Changed keys were refused"
"""The starts of lines in that check's notes. Other releases and the UI search for them."""
RUN_PREFIX: Final = "lictor/run/"
"""The keys of the rolling restarts of ``lictor run``."""
POD_INIT_CONTAINER: Final = "lictor-init"
"""The container that the webhook adds to a pod. Its last argument is the pod's settings."""
POD_MESH_SERVICE: Final = "lictor-pod-mesh"
"""The service by whose check the sync of each Kubernetes node reports its problems."""
DOCKER_MESH_SERVICE: Final = "lictor-docker-mesh"
"""Each ``lictor sync docker -mesh`` is an instance of it, whose check lists its problems."""
CONTAINER_NAME: Final = "external-docker-name"
"""The key in an instance's metadata that names its container."""
POD_NAME: Final = "pod-name"
"""The key in an instance's metadata that names its pod."""
PUBLIC_PORTS: Final = "external-docker-public"
PUBLISHED_PORTS: Final = "external-docker-published"
"""Keys in a container's metadata: its public TCP ports, and those that other hosts can reach."""

VIRTUAL_TAGS: Final = ("consul-virtual", "virtual")
"""The tagged addresses that are virtual IPs: the cluster's, and one that was registered."""

GoDuration = NewType("GoDuration", str)
"""A duration as Go prints it, empty if unset; decoders recognize this type."""

Uint32 = NewType("Uint32", int)
"""An unsigned 32-bit integer; decoders recognize this type."""

DefaultName = NewType("DefaultName", str)
"""A partition or namespace that is ``default`` if it was written, and otherwise empty. It means
nothing, and is only read back; decoders recognize this type."""

UNNAMED: Final = DefaultName("")

_ACRONYMS: Final = {
    "id": "ID", "ttl": "TTL", "http": "HTTP", "tcp": "TCP", "udp": "UDP", "tls": "TLS",
    "grpc": "GRPC", "dns": "DNS", "ns": "NS", "ip": "IP", "ca": "CA", "sni": "SNI", "wan": "WAN",
}  # fmt: skip


class Backend(NamedTuple):
    """A ready pod behind a Kubernetes Service, with the address and port that take mutual TLS.

    Sidecars of other releases read it as an array of exactly three, so it cannot get a new field.
    """

    proxy_id: str
    host: str
    port: int


class MeshAddresses(msgspec.Struct, frozen=True, rename="pascal"):
    """The addresses that mean one service of the mesh to a transparent proxy."""

    service: str
    """The service's name."""
    addresses: tuple[str, ...] = ()
    """The IP addresses that mean the service, sorted as text."""
    ports: tuple[int, ...] = ()
    """The ports of a ``Destination`` with host names, whose addresses only DNS knows."""


def go_name(field: str) -> str:
    """The Go spelling of a snake_case name: ``service_id`` is ``ServiceID``."""
    return "".join(_ACRONYMS.get(word) or word[:1].upper() + word[1:] for word in field.split("_"))


class Record(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, rename=go_name, gc=False
):
    """Base class of records: frozen, with Go field names and defaults omitted."""


def recast[RecordT: Record](source: Record, target: type[RecordT], /, **changes: object) -> RecordT:
    """A ``target`` with ``changes``, and otherwise with the fields of ``source`` of the same name.

    The copy is shallow: give a field whose type differs between the two in ``changes``.
    """
    fields = msgspec.structs.asdict(source)
    for name in _missing_fields(type(source), target):
        del fields[name]
    fields.update(changes)
    return target(**fields)


@cache
def _missing_fields(source: type[Record], target: type[Record]) -> frozenset[str]:
    return frozenset(source.__struct_fields__) - frozenset(target.__struct_fields__)


class Entry(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    rename=go_name,
    tag_field="Kind",
):
    """Base class of config entries. Subclasses declare their fields after ``name``."""

    def linked_services(self) -> list[str]:
        """The services that it affects: its own name, if a service, and those it refers to."""
        return []


class MeshGateway(Record, frozen=True, kw_only=True):
    """How upstream traffic leaves the datacenter; ``mode`` is empty when unset."""

    mode: str = ""
    """``local`` goes through this datacenter's mesh gateway, ``remote`` dials the other
    datacenter's gateway, and ``none`` dials the instances. Default: inherited, or ``none``.
    """


class ExposePath(Record, frozen=True, kw_only=True):
    """An HTTP path served without mutual TLS."""

    listener_port: int = 0
    """Required. The port that the proxy opens for this path. In a ``SidecarService`` or a config
    entry, several paths may share one.
    """
    path: str = ""
    """Required. The exact path to serve, such as ``/metrics``. Other paths get 404."""
    local_path_port: int = 0
    """The application's port that serves the path."""
    protocol: str = ""
    """``http``, or ``http2``, which needs Envoy. Default: ``http``."""
    parsed_from_check: bool = msgspec.field(default_factory=bool)
    """Set by the agent on a path that it exposes for a health check.

    Uses a factory so that it is printed even when false.
    """

    @property
    def matched(self) -> str:
        """The path that a request must have. That of a check may come with a query."""
        return self.path.partition("?")[0] or "/"


def by_listener_port(paths: tuple[ExposePath, ...]) -> dict[int, list[ExposePath]]:
    """The paths of each listener. Nomad gives several checks one port if they name the same."""
    found: dict[int, list[ExposePath]] = {}
    for each in paths:
        found.setdefault(each.listener_port, []).append(each)
    return found


class Expose(Record, frozen=True, kw_only=True):
    """Paths reachable through the sidecar without an identity."""

    checks: bool = False
    """Run the service's HTTP and gRPC health checks through the proxy."""
    paths: tuple[ExposePath, ...] = ()
    """Single paths to serve without mutual TLS, for example to a metrics scraper."""


class Locality(Record, frozen=True, kw_only=True):
    """The cloud region and zone of a node or instance. Since Consul 1.17."""

    region: str = ""
    """A region name of your choice, such as ``eu-west``."""
    zone: str = ""
    """A zone within the region, such as ``eu-west-a``."""

    def __bool__(self) -> bool:
        """Whether a field is set; records store ``None`` for an empty locality."""
        return bool(self.region or self.zone)


class AddressDefinition(Record, frozen=True, kw_only=True):
    """One tagged address of a registration."""

    address: str = ""
    """The IP address or host name that clients on that network use."""
    port: int = 0
    """The port at that address."""


class ServiceFields(Record, frozen=True, kw_only=True):
    """The base of a service instance in every form: registered, stored and returned.

    Declare a new field here, with a default, and :func:`recast` carries it from form to form. The
    subclasses declare Consul's other fields, because each prints them in an order of its own. The
    same holds for :class:`ProxyFields` and :class:`UpstreamFields`.
    """

    kind: str = ""
    """Empty for an ordinary service. Otherwise ``connect-proxy`` (a sidecar), ``api-gateway``,
    ``ingress-gateway``, ``terminating-gateway`` or ``mesh-gateway``.
    """
    id: str = ""
    """Identifies the instance on its node. Default: the service's name."""


class ProxyFields(Record, frozen=True, kw_only=True):
    """The base of a proxy configuration in every form; declare a new field here."""

    destination_service_name: str = ""
    """The service that a sidecar stands in front of. A ``connect-proxy`` needs it. Default: in
    ``SidecarService``, the parent's name.
    """
    destination_service_id: str = ""
    """The ID of that service's instance on this node. Default: in ``SidecarService``, the parent's
    ID.
    """
    local_service_address: str = ""
    """Where the sidecar sends inbound traffic. Default: ``127.0.0.1``."""
    local_service_port: int = 0
    """The application's port at that address. Default: in ``SidecarService``, the parent's port."""


class UpstreamFields(Record, frozen=True, kw_only=True):
    """The base of an upstream in every form; declare a new field here."""

    destination_type: str = ""
    """What ``DestinationName`` names: ``service`` or ``prepared_query``. Default: ``service``."""
    destination_namespace: str = ""
    """Leave it empty: only the namespace ``default`` exists."""
    destination_name: str = msgspec.field(default_factory=str)
    """Required. The service or prepared query to call.

    Uses a factory so that it is always printed.
    """
    datacenter: str = ""
    """The datacenter whose instances are called. Default: the proxy's own."""
    local_bind_address: str = ""
    """The address at which the application reaches the upstream. Default: ``127.0.0.1``."""
    local_bind_port: int = 0
    """The port at which the application reaches the upstream. Set this or
    ``LocalBindSocketPath``.
    """


class UpstreamDefinition(UpstreamFields, frozen=True, kw_only=True):
    """An upstream as it is registered, and as an agent returns it."""

    local_bind_socket_path: str = ""
    """A Unix socket to listen on in place of an address and port. Needs ``mesh:write``."""
    local_bind_socket_mode: str = ""
    """The permissions of that socket, in octal, such as ``0600``."""
    config: dict[str, Any] | None = None
    """Overrides ``UpstreamConfig`` of the service's defaults, with keys in snake case:
    ``connect_timeout_ms``, ``limits`` and ``passive_health_check``, for example.
    """
    mesh_gateway: MeshGateway = msgspec.field(default_factory=MeshGateway)
    """How this upstream is reached in another datacenter. Default: the proxy's setting.

    Uses a factory so that it is always printed.
    """
