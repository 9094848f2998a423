"""Computes the table that tells one node's sidecars about the pods and Services. Pure.

Any user who may create a pod writes that pod's sidecar settings. So the settings are checked here,
and they can name only a service of the pod's own namespace.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from lictor.connect.intentions.gaps import Gap
from lictor.connect.records import Backend
from lictor.connect.units import mesh_labels
from lictor.connect.units.labels import BOOLEANS, MAX_NUMBER, MESH, PUBLIC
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

from .names import NAME, SEPARATOR, SIDECAR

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
        """The pod as others call it: through its sidecar if the target port is public."""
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
    """Computes the ``table`` for the sidecars on ``node``, and the ``problems`` to report.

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
        self._node, self._owners = node, owners
        self._by_host: dict[str, Member] = {}
        self._local: dict[str, Unit] = {}
        """The settings of this node's pods, by proxy ID."""
        self._instances: dict[str, list[Pod]] = defaultdict(list)
        """The pods that are in the catalog, by service."""
        self.problems: list[Problem] = []
        members, failures, names = {}, {}, {}
        # an address belongs to the newest pod that has it
        for pod in sorted(pods, key=_creation_order):
            if pod.status.phase in {"Succeeded", "Failed"}:
                continue
            if (unit := self._settings_of(pod)) is None or unit.pod is None:
                continue
            addresses = tuple((POD_NETWORK, address.ip) for address in pod.status.addresses)
            found = mesh_labels.member(unit, unit.pod.exposed, addresses)
            self._by_host |= {host: found for _, host in addresses}
            members[unit.container] = replace(found, port=0)  # the pod's own rules know that port
            self._instances[unit.name] += [pod] if unit.port else []
            if pod.spec.node_name == node:
                names[unit.container], failures[unit.container] = unit.name, _failure(pod)
                self._local[found.proxy_id] = unit
        by_service = defaultdict(list)
        for each in slices:
            key = each.metadata.namespace, each.metadata.labels.get(SERVICE_LABEL)
            by_service[key].append(each)
        frontends = [
            frontend
            for service in sorted(services, key=_name)
            for port in service.spec.ports
            for frontend in self._frontend(
                service, port, by_service[service.metadata.namespace, service.metadata.name]
            )
        ]
        self.table = Table((), failures, tuple(members.values()), tuple(frontends), names)

    def gaps(self, local: Iterable[Pod]) -> Iterator[Gap]:
        """The pods among ``local`` that ask for the mesh, but have no sidecar."""
        for pod in local:
            annotations = pod.metadata.annotations
            asks = MESH in annotations and not BOOLEANS.get(annotations.get("lictor.ignore", ""))
            if asks and pod.status.phase == "Running" and self._settings_of(pod) is None:
                cause = "it has no sidecar: pass its manifest through `lictor connect inject`"
                yield Gap(_name(pod), "this pod", cause)

    def _settings_of(self, pod: Pod) -> Unit | None:
        texts = [
            container.args[-1]
            for container in pod.spec.init_containers
            if container.name == SIDECAR and container.args
        ]
        try:
            unit = msgspec.json.decode(texts[0], type=Unit)
        except IndexError, ValueError:
            return None
        ports = [
            unit.port or 1,
            *(number for number, _ in unit.public),
            *(unit.pod.exposed if unit.pod else ()),
        ]
        has_valid_ports = all(0 < number <= MAX_NUMBER for number in ports)
        if not (re.fullmatch(NAME, unit.name) and has_valid_ports):
            return None
        namespace = pod.metadata.namespace
        # the name could be another namespace's, and the address that of the node
        if SEPARATOR in namespace or pod.spec.host_network:
            return None
        suffix = "" if self._owners.get(unit.name) == namespace else SEPARATOR + namespace
        return replace(unit, name=unit.name + suffix, container=pod.metadata.uid.replace("-", ""))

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
        hosts = tuple(host for host in spec.cluster_ips if host != "None")
        if not (meshed and hosts and port.port and port.protocol == "TCP"):
            return []
        if not ready and any(_is_ready(endpoint) for endpoint, _ in endpoints):
            return []  # only pods outside the mesh are ready
        ready = ready or [backend for backend in meshed if backend.endpoint.conditions.terminating]
        pod_counts = Counter(backend.pod.service for backend in ready or meshed)
        (name, _), *others = pod_counts.most_common()
        if others and any(backend.pod.proxy_id in self._local for backend in meshed):
            reason = f"only the pods of {name} get its calls: give all its pods one service account"
            self.problems.append(Problem(_name(service), reason))
        backends = {  # a pod with two addresses keeps the first
            backend.pod.proxy_id: backend.for_table()
            for backend in reversed(ready)
            if backend.pod.service == name
        }
        listed = tuple(sorted(backends.values()))
        # routes choose among all instances, so they could lead away from the Service's pods
        selects_all = bool(spec.selector) and all(
            spec.selector.items() <= pod.metadata.labels.items() for pod in self._instances[name]
        )
        is_declared = selects_all and all(backend.is_declared for backend in ready or meshed)
        return [
            Frontend(
                name, hosts, port.port, listed, is_declared, spec.session_affinity == "ClientIP"
            )
        ]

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
                self.problems.append(Problem(_name(service), reason))


def _is_ready(endpoint: Endpoint) -> bool:
    return endpoint.conditions.ready is not False


def _name(resource: Pod | Service) -> str:
    return f"{resource.metadata.namespace}/{resource.metadata.name}"


def _creation_order(pod: Pod) -> tuple[str, str]:
    return pod.metadata.creation_timestamp or "", _name(pod)


def _failure(pod: Pod) -> str:
    if pod.metadata.deletion_timestamp:
        return "The pod is stopping."
    conditions = ((condition.type, condition.status) for condition in pod.status.conditions)
    is_ready = ("Ready", "True") in conditions
    return "" if is_ready else "The pod is not ready."
