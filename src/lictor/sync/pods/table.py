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


class LingeringFrontends:
    """Keeps a removed frontend (a Service's addresses and port) in the table for a short time.

    Meanwhile, kube-proxy may still send calls to the Service's last pod in the mesh.
    """

    def __init__(self) -> None:
        self._current: dict[object, Frontend] = {}
        self.gone: dict[object, tuple[float, Frontend]] = {}
        """Each removed frontend that is still kept, with the time at which it will be dropped."""

    def applied(self, table: Table, *, now: float) -> Table:
        """Return ``table`` plus the frontends removed in the last :data:`LINGER` seconds."""
        before, self._current = self._current, {(it.hosts, it.port): it for it in table.frontends}
        gone = self.gone | {key: (now + LINGER, it) for key, it in before.items()}
        self.gone = {
            key: it for key, it in gone.items() if now < it[0] and key not in self._current
        }
        return replace(table, frontends=(*table.frontends, *(it for _, it in self.gone.values())))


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
        for pod in sorted(pods, key=lambda it: (it.metadata.creation_timestamp or "", _name(it))):
            if pod.status.phase in {"Succeeded", "Failed"}:
                continue
            if (own := self._settings_of(pod)) is None or own.pod is None:
                continue
            addresses = tuple((POD_NETWORK, it.ip) for it in pod.status.addresses)
            found = mesh_labels.member(own, own.pod.exposed, addresses)
            self._by_host |= {host: found for _, host in addresses}
            members[own.container] = replace(found, port=0)  # the pod's own rules know that port
            self._instances[own.name] += [pod] if own.port else []
            if pod.spec.node_name == node:
                names[own.container], failures[own.container] = own.name, _failure(pod)
                self._local[found.proxy_id] = own
        by_service = defaultdict(list)
        for each in slices:
            key = each.metadata.namespace, each.metadata.labels.get(SERVICE_LABEL)
            by_service[key].append(each)
        frontends = [
            frontend
            for it in sorted(services, key=_name)
            for port in it.spec.ports
            for frontend in self._frontend(
                it, port, by_service[it.metadata.namespace, it.metadata.name]
            )
        ]
        self.table = Table((), failures, tuple(members.values()), tuple(frontends), names)

    def gaps(self, local: Iterable[Pod]) -> Iterator[Gap]:
        """The pods among ``local`` that ask for the mesh, but have no sidecar."""
        for pod in local:
            own = pod.metadata.annotations
            asks = MESH in own and not BOOLEANS.get(own.get("lictor.ignore", ""))
            if asks and pod.status.phase == "Running" and self._settings_of(pod) is None:
                cause = "it has no sidecar: pass its manifest through `lictor connect inject`"
                yield Gap(_name(pod), "this pod", cause)

    def _settings_of(self, pod: Pod) -> Unit | None:
        texts = [it.args[-1] for it in pod.spec.init_containers if it.name == SIDECAR and it.args]
        try:
            own = msgspec.json.decode(texts[0], type=Unit)
        except IndexError, ValueError:
            return None
        ports = [
            own.port or 1,
            *(it for it, _ in own.public),
            *(own.pod.exposed if own.pod else ()),
        ]
        if not (re.fullmatch(NAME, own.name) and all(0 < it <= MAX_NUMBER for it in ports)):
            return None
        namespace = pod.metadata.namespace
        # the name could be another namespace's, and the address that of the node
        if SEPARATOR in namespace or pod.spec.host_network:
            return None
        suffix = "" if self._owners.get(own.name) == namespace else SEPARATOR + namespace
        return replace(own, name=own.name + suffix, container=pod.metadata.uid.replace("-", ""))

    def _endpoints(
        self, service: Service, port: Port, slices: Sequence[EndpointSlice]
    ) -> list[tuple[Endpoint, int]]:
        """The endpoints that this node may use for a Service's ``port``, with their targets."""
        is_local = service.spec.internal_traffic_policy == "Local"
        return [
            (it, target.port)
            for each in sorted(slices, key=lambda it: (it.address_type, it.metadata.name))
            for target in each.ports or ()
            if target.port and (target.name or "") == (port.name or "")
            for it in each.endpoints or ()
            if it.addresses and (it.node_name == self._node or not is_local)
        ]

    def _frontend(
        self, service: Service, port: Port, slices: Sequence[EndpointSlice]
    ) -> list[Frontend]:
        """Build the table's entry for one port of a Service; none if kube-proxy should serve it."""
        spec, endpoints = service.spec, self._endpoints(service, port, slices)
        meshed = [
            _Backend(self._by_host[it.addresses[0]], it, target)
            for it, target in endpoints
            if it.addresses[0] in self._by_host
        ]
        self._report_closed(service, port.protocol.lower(), meshed)
        meshed = [it for it in meshed if it.is_declared or not it.is_public]
        ready = [it for it in meshed if _is_ready(it.endpoint)]
        hosts = tuple(it for it in spec.cluster_ips if it != "None")
        if not (meshed and hosts and port.port and port.protocol == "TCP"):
            return []
        if not ready and any(_is_ready(it) for it, _ in endpoints):
            return []  # only pods outside the mesh are ready
        ready = ready or [it for it in meshed if it.endpoint.conditions.terminating]
        (name, _), *others = Counter(it.pod.service for it in ready or meshed).most_common()
        if others and any(it.pod.proxy_id in self._local for it in meshed):
            reason = f"only the pods of {name} get its calls: give all its pods one service account"
            self.problems.append(Problem(_name(service), reason))
        backends = {  # a pod with two addresses keeps the first
            it.pod.proxy_id: (it.endpoint.addresses[0], SIDECAR_PORT if it.is_public else it.port)
            for it in reversed(ready)
            if it.pod.service == name
        }
        listed = tuple((id_, *at) for id_, at in sorted(backends.items()))
        # routes choose among all instances, so they could lead away from the Service's pods
        selects_all = bool(spec.selector) and all(
            spec.selector.items() <= it.metadata.labels.items() for it in self._instances[name]
        )
        is_declared = selects_all and all(it.is_declared for it in ready or meshed)
        return [
            Frontend(
                name, hosts, port.port, listed, is_declared, spec.session_affinity == "ClientIP"
            )
        ]

    def _report_closed(self, service: Service, protocol: str, meshed: list[_Backend]) -> None:
        """Report the ports of this node's pods that the Service needs, but that are closed."""
        if protocol == "tcp" and service.spec.type == "ClusterIP":
            return
        for it in meshed:
            own = self._local.get(it.pod.proxy_id)
            if own and (it.port, protocol) not in own.public and it.port not in own.closed:
                port = it.port if protocol == "tcp" else f"{it.port}/{protocol}"
                closed = "callers outside the mesh" if protocol == "tcp" else "all callers"
                reason = (
                    f"its pods' port {port} is closed to {closed}: to open it, add it to {PUBLIC}"
                )
                self.problems.append(Problem(_name(service), reason))


def _is_ready(endpoint: Endpoint) -> bool:
    return endpoint.conditions.ready is not False


def _name(it: Pod | Service) -> str:
    return f"{it.metadata.namespace}/{it.metadata.name}"


def _failure(pod: Pod) -> str:
    if pod.metadata.deletion_timestamp:
        return "The pod is stopping."
    is_ready = any((it.type, it.status) == ("Ready", "True") for it in pod.status.conditions)
    return "" if is_ready else "The pod is not ready."
