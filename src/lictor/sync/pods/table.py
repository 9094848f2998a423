"""Computes the table that tells one node's proxy about the pods and Services. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.records import Backend
from lictor.connect.units import mesh_labels
from lictor.connect.units.labels import PUBLIC
from lictor.connect.units.model import (
    POD_NETWORK,
    SIDECAR_PORT,
    Frontend,
    Member,
    Table,
    Unit,
)
from lictor.sync.errors import Problem
from lictor.sync.objects import SERVICE_LABEL, Endpoint, EndpointSlice, Pod, Port, Service

from .settings import has_sidecar, title, unit_of

LINGER: Final = 1.8
"""Seconds for which a Service's port stays in the table after its last pod in the mesh has left.

kube-proxy applies changes once a second, and a deleted pod serves for three more seconds.
"""


class _Backend(NamedTuple):
    """A pod of the mesh behind a Kubernetes Service, with the Service's target port in that pod."""

    pod: Member
    endpoint: Endpoint
    port: int

    @property
    def is_declared(self) -> bool:
        return self.port == self.pod.port

    @property
    def is_public(self) -> bool:
        return self.port in self.pod.public

    def for_table(self) -> Backend:
        """The pod as a sidecar calls it: at its proxy's port if the target port is public."""
        port = SIDECAR_PORT if self.is_public else self.port
        return Backend(self.pod.proxy_id, self.endpoint.addresses[0], port)


class _Removed(NamedTuple):
    """A frontend that has been removed, and stays in the table ``until`` that time."""

    frontend: Frontend
    until: float


class LingeringFrontends:
    """Keeps a removed frontend (a Service's addresses and port) in the table for a short time.

    Meanwhile, kube-proxy may still send calls to the Service's last pod in the mesh.
    """

    def __init__(self) -> None:
        self._current: dict[object, Frontend] = {}
        self.gone: dict[object, _Removed] = {}
        """Each removed frontend that is still kept, with the time at which it will be dropped."""

    def applied(self, table: Table, *, now: float) -> Table:
        """Return ``table`` plus the frontends removed in the last :data:`LINGER` seconds."""
        before = self._current
        self._current = {(frontend.hosts, frontend.port): frontend for frontend in table.frontends}
        just_removed = {key: _Removed(frontend, now + LINGER) for key, frontend in before.items()}
        self.gone = {
            key: removed
            for key, removed in (self.gone | just_removed).items()
            if now < removed.until and key not in self._current
        }
        lingering = (removed.frontend for removed in self.gone.values())
        return replace(table, frontends=(*table.frontends, *lingering))


class Plan:
    """The ``table`` and the ``units`` for the proxy on ``node``, and the ``problems`` to report.

    ``owners`` maps a service name to the namespace whose pods may use it without a suffix.
    """

    def __init__(
        self,
        pods: Iterable[Pod],
        services: Iterable[Service],
        slices: Iterable[EndpointSlice],
        *,
        node: str,
        owners: Mapping[str, str],
    ) -> None:
        self._node = node
        self._by_host: dict[str, Member] = {}
        self._local: dict[str, Unit] = {}
        """The settings of this node's pods, by proxy ID."""
        self._instances: dict[str, list[Pod]] = defaultdict(list)
        """The pods that are in the catalog, by service."""
        self._ready: set[str] = set()
        """The proxy IDs of the pods that are ready."""
        self.problems: list[Problem] = []
        self.units: list[Unit] = []
        """The pods that the node's proxy serves."""
        self.has_sidecars = False
        """Whether the node also has pods with a sidecar of 0.6.0."""
        members, failures, names = {}, {}, {}
        # an address belongs to the newest pod that has it
        for pod in sorted(pods, key=_creation_order):
            if pod.status.phase in {"Succeeded", "Failed"}:
                continue
            if (unit := unit_of(pod, owners)) is None or unit.pod is None:
                continue
            addresses = tuple((POD_NETWORK, address.ip) for address in pod.status.addresses)
            found = mesh_labels.member(unit, unit.pod.exposed, addresses)
            self._by_host |= {host: found for _, host in addresses}
            # the pod's rules lead its declared port to its proxy, but a sidecar's know no mark
            is_direct = unit.port and not (unit.port in found.public and has_sidecar(pod))
            routed_port = unit.port if is_direct else SIDECAR_PORT
            members[unit.container] = replace(found, port=0, routed_port=routed_port)
            self._instances[unit.name] += [pod] if unit.port else []
            self._ready |= set() if _failure(pod) else {found.proxy_id}
            if pod.spec.node_name == node:
                names[unit.container], failures[unit.container] = unit.name, _failure(pod)
                self._local[found.proxy_id] = unit
                self.has_sidecars |= has_sidecar(pod)
                self.units += [] if has_sidecar(pod) else [unit]
        by_service = defaultdict(list)
        for each in slices:
            key = each.metadata.namespace, each.metadata.labels.get(SERVICE_LABEL)
            by_service[key].append(each)
        ordered = sorted(services, key=title)
        frontends = [
            frontend
            for service in ordered
            for port in service.spec.ports
            for frontend in self._frontend(
                service, port, by_service[service.metadata.namespace, service.metadata.name]
            )
        ]
        name_servers = {
            host: _addresses(by_service[service.metadata.namespace, service.metadata.name])
            for service in ordered
            if any((port.port, port.protocol) == (53, "UDP") for port in service.spec.ports)
            for host in service.spec.cluster_ips
        }
        listed = tuple(members.values())
        self.table = Table((), failures, listed, tuple(frontends), names, name_servers)

    def _endpoints(
        self, service: Service, port: Port, slices: Sequence[EndpointSlice]
    ) -> list[tuple[Endpoint, int]]:
        """The endpoints that this node may use for a Service's ``port``, with their targets."""
        is_local = service.spec.internal_traffic_policy == "Local"
        ordered = sorted(slices, key=lambda slice_: (slice_.address_type, slice_.metadata.name))
        return [
            (endpoint, target.port)
            for slice_ in ordered
            for target in slice_.ports or ()
            if target.port and (target.name or "") == (port.name or "")
            for endpoint in slice_.endpoints or ()
            if endpoint.addresses and (endpoint.node_name == self._node or not is_local)
        ]

    def _frontend(
        self, service: Service, port: Port, slices: Sequence[EndpointSlice]
    ) -> list[Frontend]:
        """Build the table's entry for one port of a Service; none if kube-proxy should serve it."""
        spec, endpoints = service.spec, self._endpoints(service, port, slices)
        meshed = [
            _Backend(self._by_host[endpoint.addresses[0]], endpoint, target)
            for endpoint, target in endpoints
            if endpoint.addresses[0] in self._by_host
        ]
        self._report_closed(service, port.protocol.lower(), meshed)
        meshed = [backend for backend in meshed if backend.is_declared or not backend.is_public]
        ready = [backend for backend in meshed if _is_ready(backend.endpoint)]
        # a pod is ready before its endpoint, and so before kube-proxy can send it plain calls
        ready = ready or [
            backend
            for backend in meshed
            if backend.pod.proxy_id in self._ready and not backend.endpoint.conditions.terminating
        ]
        hosts = tuple(host for host in spec.cluster_ips if host != "None")
        if not (meshed and hosts and port.port and port.protocol == "TCP"):
            return []
        if not ready and any(_is_ready(endpoint) for endpoint, _ in endpoints):
            return []  # only pods outside the mesh are ready
        ready = ready or [backend for backend in meshed if backend.endpoint.conditions.terminating]
        pod_counts = Counter(backend.pod.service for backend in ready or meshed)
        ((name, _),) = pod_counts.most_common(1)
        # a pod with two addresses keeps the first
        by_pod = {it.pod.proxy_id: (it.pod.service, it.for_table()) for it in reversed(ready)}
        backends = sorted(by_pod.values())
        listed = tuple(backend for owner, backend in backends if owner == name)
        others = tuple((owner, backend) for owner, backend in backends if owner != name)
        # routes choose among all instances, so they could lead away from the Service's pods
        selects_all = bool(spec.selector) and all(
            spec.selector.items() <= pod.metadata.labels.items() for pod in self._instances[name]
        )
        is_declared = selects_all and all(backend.is_declared for backend in ready or meshed)
        is_sticky = spec.session_affinity == "ClientIP"
        return [Frontend(name, hosts, port.port, listed, is_declared, is_sticky, others)]

    def _report_closed(self, service: Service, protocol: str, meshed: list[_Backend]) -> None:
        """Report the ports of this node's pods that the Service needs, but that are closed."""
        if protocol == "tcp" and service.spec.type == "ClusterIP":
            return
        for backend in meshed:
            unit, number = self._local.get(backend.pod.proxy_id), backend.port
            if unit and (number, protocol) not in unit.public and number not in unit.closed:
                port = number if protocol == "tcp" else f"{number}/{protocol}"
                closed = "callers outside the mesh" if protocol == "tcp" else "all callers"
                reason = (
                    f"its pods' port {port} is closed to {closed}: to open it, add it to {PUBLIC}"
                )
                self.problems.append(Problem(title(service), reason))


def _is_ready(endpoint: Endpoint) -> bool:
    return endpoint.conditions.ready is not False


def _addresses(slices: Iterable[EndpointSlice]) -> tuple[str, ...]:
    endpoints = (endpoint for each in slices for endpoint in each.endpoints or ())
    return tuple(sorted({host for endpoint in endpoints for host in endpoint.addresses[:1]}))


def _creation_order(pod: Pod) -> tuple[str, str]:
    return pod.metadata.creation_timestamp or "", title(pod)


def _failure(pod: Pod) -> str:
    if pod.metadata.deletion_timestamp:
        return "The pod is stopping."
    conditions = ((condition.type, condition.status) for condition in pod.status.conditions)
    is_ready = ("Ready", "True") in conditions
    return "" if is_ready else "The pod is not ready."
