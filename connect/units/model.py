"""The units of a node, as a sync describes them. A sidecar of 0.6.0 reads the table too."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from lictor.connect.records import CONTAINER_NAME, POD_NAME, Backend

TABLE_FILE: Final = "containers.json"
"""The file in which a sync stores the table."""
SIDECAR_PORT: Final = 21000
OTHER_PORTS: Final = 15006
"""The proxy's listeners in a unit's network: for the declared port, and for all others."""
OUTBOUND_PORT: Final = 15001
DNS_PORT: Final = 15053
"""Where the proxy takes the unit's own calls, and its DNS queries."""
PATH_PROBE_PORT: Final = 15007
"""Where the kernel answers a neighbor's probe of the network."""
PROXY_PORTS: Final = frozenset({SIDECAR_PORT, OTHER_PORTS, OUTBOUND_PORT, PATH_PROBE_PORT})
TOKEN_PATH: Final = "/proc/self/cwd/token"  # noqa: S105 - a path
"""How the proxy names its token's file, in a folder whose ancestors only root can enter."""
BEARER_PATH: Final = "/proc/self/cwd/bearer"
"""The Kubernetes token with which the proxy logs in for its pods."""
LOGINS_PATH: Final = "/proc/self/cwd/logins"
"""The folder with the token of each pod."""
DROPPED_UDP: Final = "external-docker-dropped-udp"
"""The metadata key by which the proxy reports the UDP ports that are called, but closed."""
PROBE_PORT: Final = 15020
"""Where the relay of probes answers the kubelet, and a pod's init container."""
MAX_PROBES: Final = 128
"""Of one pod. Each needs a socket, and all are sent in one message."""
RETIRE_TIMEOUT: Final = 45.0
"""Seconds for which the pods' connections go on after their proxy's stop signal."""
POD_NETWORK: Final = "pods"
USER: Final = 60086
"""The user of the proxy's sockets, whose calls are not redirected. An application that takes this
ID only meets closed ports."""


class Probe(Struct, frozen=True, omit_defaults=True):
    """A probe of the kubelet. ``check`` is ``tcp``, ``grpc:SERVICE`` or an HTTP path."""

    port: int
    check: str
    timeout: float
    headers: tuple[tuple[str, str], ...] = ()
    """Names, in title case, and values. A name may repeat."""
    has_tls: bool = False


class PodSettings(Struct, frozen=True, omit_defaults=True):
    """The settings that only a pod has."""

    exposed: tuple[int, ...] = ()
    probes: tuple[Probe, ...] = ()
    namespace: str = ""
    uid: str = ""
    """The sync sets both, from what the API server says."""


class Unit(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container or a pod. Without a ``name`` it has no identity, and only gets closed ports."""

    container: str
    public: tuple[tuple[int, str], ...] = ()
    """The ports that stay open, each with ``tcp`` or ``udp``."""
    name: str = ""
    protocol: str = ""
    port: int = 0
    """The port of the container's instance in the catalog; 0 if it has none."""
    is_undeclared: bool = False
    """Whether ``port`` is just the lowest of several, and so has no protocol and no check."""
    is_job: bool = False
    """Whether the container only calls, so that all its ports are closed to the mesh too."""
    closed: tuple[int, ...] = ()
    """The TCP ports that are closed to the mesh too."""
    for_host: tuple[int, ...] = ()
    """The TCP ports that are open to the host, which calls from one of the ``gateways``."""
    gateways: tuple[str, ...] = ()
    interfaces: tuple[str, ...] = ()
    """The container's addresses, each with the length of its prefix, as in ``10.0.0.2/24``."""
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = field(default_factory=dict)
    check: str = ""
    check_interval: float = 5.0
    networks: tuple[str, ...] = ()
    address: str = ""
    """The container's own address."""
    advertised: tuple[str, int] = ("", 0)
    """Where the catalog lists the unit's proxy. An empty host stands for the agent's."""
    pod: PodSettings | None = None
    allow: str | None = None
    """The label ``lictor.allow``, with qualified names; ``None`` without the label."""

    @property
    def needs_envoy(self) -> bool:
        """The built-in proxy would relay such requests unseen."""
        return self.protocol in {"http2", "grpc"}

    @property
    def takes_local_calls(self) -> bool:
        """Whether a neighbor's call to it can take one hop."""
        return bool(self.name) and not (self.needs_envoy or self.is_job)

    @property
    def title(self) -> str:
        """The name of the container or the pod, for a log."""
        if self.pod:
            return f"{self.pod.namespace}/{self.meta.get(POD_NAME, self.suffix)}"
        return self.meta.get(CONTAINER_NAME, self.suffix)

    def has_only_moved(self, later: Unit) -> bool:
        """Whether ``later`` has joined or left networks, and can keep its registration."""
        later_host, _ = later.advertised
        advertised = self.advertised if later_host == later.address else later.advertised
        in_place = replace(
            later,
            gateways=self.gateways,
            interfaces=self.interfaces,
            networks=self.networks,
            address=self.address,
            advertised=advertised,
        )
        return in_place == self and self.address in later.addresses

    def at(self, addresses: Iterable[str]) -> Unit:
        """The pod with these addresses, of which there is at least one. IPv4 comes first."""
        ordered = tuple(sorted(addresses, key=lambda address: ":" in address))
        advertised = ordered[0], SIDECAR_PORT
        return replace(self, interfaces=ordered, address=ordered[0], advertised=advertised)

    @property
    def addresses(self) -> list[str]:
        """The container's own addresses, in all its networks."""
        return [each.partition("/")[0] for each in self.interfaces] or [self.address]

    @property
    def suffix(self) -> str:
        """The end of the instance's ID."""
        return self.container[:12]

    @property
    def proxy_id(self) -> str:
        """The ID of the unit's proxy registration."""
        return f"{self.name}-{self.suffix}-sidecar-proxy"


class Place(Struct, frozen=True, order=True):
    """An address and port at which the containers of one network call ``service``."""

    network: str
    address: str
    port: int
    """The container's declared port; 0 if it has none."""
    service: str
    proxy_id: str
    """The ID of the container's proxy registration; empty once the container is gone."""
    is_hidden: bool = False
    """Whether a container outside the mesh has the address for now."""


class Member(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A running container of the mesh, with what its callers must know."""

    service: str
    proxy_id: str
    addresses: tuple[tuple[str, str], ...]
    """Pairs of a network's ID and the container's address in that network."""
    port: int = 0
    """The declared port; 0 if there is none."""
    is_balanced: bool = False
    other_ports: tuple[int, ...] = ()
    """The further TCP ports that the container exposes to the mesh."""
    public: tuple[int, ...] = ()
    routed_port: int = SIDECAR_PORT
    """Where it takes the calls that the catalog has led to it."""


class Frontend(Struct, frozen=True):
    """A port of a Kubernetes Service, whose pods are members of ``service``."""

    service: str
    hosts: tuple[str, ...]
    port: int
    backends: tuple[Backend, ...]
    is_declared: bool
    """Whether the frontend leads to the declared port, and to all pods of ``service``."""
    is_sticky: bool
    others: tuple[tuple[str, Backend], ...] = ()
    """The ready pods of other services, each after its service."""


class Table(Struct, frozen=True):
    """What changes while the proxies run."""

    places: tuple[Place, ...] = ()
    failures: dict[str, str] = field(default_factory=dict)
    """Why a container must get no traffic, by its ID."""
    members: tuple[Member, ...] = ()
    frontends: tuple[Frontend, ...] = ()
    names: dict[str, str] = field(default_factory=dict)
    """The service of each pod on this node, by the pod's UID."""
    name_servers: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The pods behind each address of a Service that takes DNS queries."""
