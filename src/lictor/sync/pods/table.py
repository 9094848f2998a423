"""What the sidecars of one node must know of the pods and Services. Pure.

Any user who may create a pod writes its settings, so they are checked here, and they can name only
a service of the pod's own namespace.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from lictor.connect.intentions.gaps import Gap
from lictor.sync.annotations import BOOLEANS, MAX_NUMBER
from lictor.sync.docker import mesh_labels
from lictor.sync.docker.labels import MESH, PUBLIC
from lictor.sync.docker.sidecar_settings import (
    POD_NETWORK,
    SIDECAR_PORT,
    Front,
    Member,
    Settings,
    Table,
)
from lictor.sync.errors import Problem
from lictor.sync.objects import SERVICE_LABEL, EndpointSlice, Pod, Port, Service

from .names import NAME, SEPARATOR, SIDECAR


class Plan:
    """The ``table`` and the ``problems`` of ``node``. ``owners`` maps names to namespaces."""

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
        self._local: dict[str, Settings] = {}
        """The settings of this node's pods, by proxy ID."""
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
            if pod.spec.node_name == node:
                names[own.container], failures[own.container] = own.name, _failure(pod)
                self._local[found.proxy_id] = own
        by_service = defaultdict(list)
        for each in slices:
            key = each.metadata.namespace, each.metadata.labels.get(SERVICE_LABEL)
            by_service[key].append(each)
        fronts = [
            front
            for it in sorted(services, key=_name)
            for port in it.spec.ports
            for front in self._front(it, port, by_service[it.metadata.namespace, it.metadata.name])
        ]
        self.table = Table((), failures, tuple(members.values()), tuple(fronts), names)

    def gaps(self, local: Iterable[Pod]) -> Iterator[Gap]:
        """The pods among ``local`` that ask for the mesh, but have no sidecar."""
        for pod in local:
            own = pod.metadata.annotations
            asks = MESH in own and not BOOLEANS.get(own.get("lictor.ignore", ""))
            if asks and pod.status.phase == "Running" and self._settings_of(pod) is None:
                cause = "it has no sidecar: pass its manifest through `lictor connect inject`"
                yield Gap(_name(pod), "this pod", cause)

    def _settings_of(self, pod: Pod) -> Settings | None:
        texts = [it.args[-1] for it in pod.spec.init_containers if it.name == SIDECAR and it.args]
        try:
            own = msgspec.json.decode(texts[0], type=Settings)
        except (IndexError, ValueError):
            return None
        ports = [
            own.port or 1,
            *(it for it, _ in own.public),
            *(own.pod.exposed if own.pod else ()),
        ]
        if not (re.fullmatch(NAME, own.name) and all(0 < it <= MAX_NUMBER for it in ports)):
            return None
        namespace = pod.metadata.namespace
        if SEPARATOR in namespace:  # the name could be another namespace's
            return None
        suffix = "" if self._owners.get(own.name) == namespace else SEPARATOR + namespace
        return replace(own, name=own.name + suffix, container=pod.metadata.uid.replace("-", ""))

    def _front(self, service: Service, port: Port, slices: Sequence[EndpointSlice]) -> list[Front]:
        """Nothing for a port that the node's own proxy should serve."""
        spec = service.spec
        endpoints = [
            (it, self._by_host.get(it.addresses[0]), target.port)
            for each in sorted(slices, key=lambda it: (it.address_type, it.metadata.name))
            for target in each.ports or ()
            if target.port and (target.name or "") == (port.name or "")
            for it in each.endpoints or ()
            if it.addresses
            and (spec.internal_traffic_policy != "Local" or it.node_name == self._node)
        ]
        meshed = [(it, member, target) for it, member, target in endpoints if member]
        local = [
            (self._local[it.proxy_id], at) for _, it, at in meshed if it.proxy_id in self._local
        ]
        if (kind := port.protocol.lower()) != "tcp":
            for at in {at for own, at in local if (at, kind) not in own.public}:
                reason = (
                    f"{port.protocol} to its pods is dropped: to open it to all, add {at}/{kind}"
                )
                self.problems.append(Problem(_name(service), f"{reason} to {PUBLIC}"))
            return []
        if spec.type != "ClusterIP":
            for at in {at for own, at in local if (at, kind) not in own.public}:
                reason = f"it is closed to callers outside the mesh: to open it to all, add {at}"
                self.problems.append(Problem(_name(service), f"{reason} to {PUBLIC}"))
        meshed = [it for it in meshed if it[2] == it[1].port or it[2] not in it[1].public]
        ready = [it for it in meshed if it[0].conditions.ready is not False]
        hosts = tuple(it for it in spec.cluster_ips if it != "None")
        if not ready and any(it.conditions.ready is not False for it, _, _ in endpoints):
            return []  # only pods outside the mesh are ready
        if not (meshed and hosts and port.port):
            return []
        ready = ready or [it for it in meshed if it[0].conditions.terminating]
        (name, _), *others = Counter(it[1].service for it in ready or meshed).most_common()
        if others and local:
            reason = f"its pods are of several services, and only those of {name} get its calls"
            self.problems.append(
                Problem(_name(service), f"{reason}: give them one service account")
            )
        backends: dict[str, tuple[str, str, int]] = {}
        for it, member, target in (it for it in ready if it[1].service == name):
            at = SIDECAR_PORT if target in member.public else target
            backends.setdefault(member.proxy_id, (member.proxy_id, it.addresses[0], at))
        is_declared = all(target == member.port for _, member, target in ready or meshed)
        is_sticky = spec.session_affinity == "ClientIP"
        listed = tuple(sorted(backends.values()))
        return [Front(name, hosts, port.port, listed, is_declared, is_sticky)]


def _name(it: Pod | Service) -> str:
    return f"{it.metadata.namespace}/{it.metadata.name}"


def _failure(pod: Pod) -> str:
    if pod.metadata.deletion_timestamp:
        return "The pod is stopping."
    is_ready = any((it.type, it.status) == ("Ready", "True") for it in pod.status.conditions)
    return "" if is_ready else "The pod is not ready."
