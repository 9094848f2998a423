"""The fields of Kubernetes objects that the sync reads.

The library's own models take too long to build for thousands of endpoints.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

ANNOTATION: Final = "consul.hashicorp.com/service-"
"""The prefix of the annotations on a Service."""
SERVICE_LABEL: Final = "kubernetes.io/service-name"


class Object(Struct, frozen=True, kw_only=True, rename="camel"):
    """A JSON object of the Kubernetes API."""


class Name(Object, frozen=True):
    """The metadata of an object whose version does not matter."""

    name: str = ""
    namespace: str = ""


class Metadata(Name, frozen=True):
    """The metadata of an object or a list."""

    uid: str = ""
    resource_version: str = ""
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    next_page: str = field(name="continue", default="")


class Versioned(Object, frozen=True):
    """Any object."""

    metadata: Metadata


class Port(Object, frozen=True):
    """A port of a Service or an EndpointSlice."""

    name: str | None = None
    port: int | None = None
    node_port: int = 0
    protocol: str = "TCP"


class ServiceSpec(Object, frozen=True):
    """The ``spec`` of a Service."""

    type: str = "ClusterIP"
    ports: tuple[Port, ...] = ()
    external_ips: tuple[str, ...] = field(name="externalIPs", default=())
    external_name: str = ""
    publish_not_ready_addresses: bool = False
    cluster_ips: tuple[str, ...] = field(name="clusterIPs", default=())
    selector: dict[str, str] = {}
    session_affinity: str = ""
    internal_traffic_policy: str = ""


class Ingress(Object, frozen=True):
    """An address of a load balancer or a Pod."""

    ip: str = ""
    hostname: str = ""


class LoadBalancer(Object, frozen=True):
    """The status of a load balancer."""

    ingress: tuple[Ingress, ...] = ()


class ServiceStatus(Object, frozen=True):
    """The ``status`` of a Service."""

    load_balancer: LoadBalancer = LoadBalancer()


class Service(Versioned, frozen=True):
    """A Service."""

    spec: ServiceSpec = ServiceSpec()
    status: ServiceStatus = ServiceStatus()


class Conditions(Object, frozen=True):
    """The state of an endpoint. An unknown ``ready`` counts as ready."""

    ready: bool | None = None
    terminating: bool | None = None


class Reference(Object, frozen=True):
    """The object behind an endpoint, usually a pod."""

    kind: str = ""
    name: str = ""


class Endpoint(Object, frozen=True):
    """One backend. Kubernetes uses only the first of its addresses."""

    addresses: tuple[str, ...] = ()
    conditions: Conditions = Conditions()
    target_ref: Reference = Reference()
    node_name: str = ""
    zone: str = ""


class EndpointSlice(Versioned, frozen=True):
    """Some endpoints of a Service, with the same ports and address family."""

    address_type: str = "IPv4"
    endpoints: tuple[Endpoint, ...] | None = None
    ports: tuple[Port, ...] | None = None


class NodeAddress(Object, frozen=True):
    """An address of a node."""

    type: str
    address: str


class NodeStatus(Object, frozen=True):
    """The ``status`` of a Node."""

    addresses: tuple[NodeAddress, ...] = ()


class Topology(Object, frozen=True):
    """The labels that say where a Node is."""

    region: str = field(name="topology.kubernetes.io/region", default="")
    zone: str = field(name="topology.kubernetes.io/zone", default="")


class NodeMetadata(Name, frozen=True):
    """The metadata of a Node."""

    labels: Topology = Topology()


class Node(Object, frozen=True):
    """A Node. It has no version here, so that a heartbeat is no change."""

    metadata: NodeMetadata
    status: NodeStatus = NodeStatus()


class Namespace(Versioned, frozen=True):
    """A Namespace."""


class PodContainer(Object, frozen=True):
    """A container of a Pod."""

    name: str
    args: tuple[str, ...] = ()


class PodSpec(Object, frozen=True):
    """The ``spec`` of a Pod."""

    node_name: str = ""
    host_network: bool = False
    init_containers: tuple[PodContainer, ...] = ()


class PodCondition(Object, frozen=True):
    """A condition of a Pod, such as ``Ready``."""

    type: str
    status: str


class PodStatus(Object, frozen=True):
    """The ``status`` of a Pod."""

    phase: str = ""
    conditions: tuple[PodCondition, ...] = ()
    addresses: tuple[Ingress, ...] = field(name="podIPs", default=())


class Pod(Versioned, frozen=True):
    """A Pod."""

    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()
