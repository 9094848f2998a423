"""The instances that the engine's list asks for. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Set
from typing import Any, Final, NamedTuple

from msgspec import Struct, field

from lictor.sync.errors import Problem

from . import labels, registrator
from .addresses import Addresses, authority
from .containers import Container, Listing, Unusable
from .options import Options

ENGINE: Final = "external-docker-engine"
SYNC: Final = "external-docker-sync"
CONTAINER_ID: Final = "external-docker-id"
CONTAINER_NAME: Final = "external-docker-name"
MAX_SERVICES: Final = 64
"""Of one container, which may expose a range of thousands of ports."""


class Service(Struct, frozen=True, rename="pascal"):
    """A service instance, as the agent lists it."""

    id: str = field(name="ID")
    name: str = field(name="Service")
    address: str = ""
    port: int = 0
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = field(default_factory=dict)

    @property
    def container(self) -> str:
        """The name of its container."""
        return self.meta.get(CONTAINER_NAME, "")

    @property
    def ttl_check_id(self) -> str:
        """The check that carries Docker's health."""
        return f"service:{self.id}:docker"


class Instance(NamedTuple):
    """A service with its check definitions. ``failure`` is empty if its container is healthy."""

    service: Service
    checks: tuple[dict[str, Any], ...] = ()
    failure: str = ""


class Desired:
    """The ``instances`` of ``listing`` by ID, and its ``problems``.

    ``registered`` has the IDs of the containers that have an instance now, and ``reported`` the
    problems of the last listing.
    """

    def __init__(
        self,
        listing: Listing,
        options: Options,
        agent_address: str,
        registered: Set[str],
        reported: Set[Problem],
    ) -> None:
        self._listing, self._options, self._sync_id = listing, options, options.sync_id
        self._addresses = Addresses(listing.containers, options, agent_address)
        self._unnamed: dict[str, list[Container]] = {}
        """The containers that ``-all`` has named, by that name."""
        self.problems: list[Problem] = []
        found: dict[str, list[Instance]] = {}
        for each in listing.containers:
            try:
                requests = self._requests(each)
                if len(requests) > MAX_SERVICES:
                    raise Unusable(f"it asks for more than {MAX_SERVICES} services")
                found[each.id] = [self._instance(each, request) for request in requests]
            except Unusable as error:
                self.problems.append(Problem(each.name, str(error)))
        self._drop_contenders(found, registered, reported)
        self.instances = {it.service.id: it for each in found.values() for it in each}

    def _drop_contenders(
        self, found: dict[str, list[Instance]], registered: Set[str], reported: Set[Problem]
    ) -> None:
        """Leave each name that ``-all`` gave to one Compose project."""
        holders = defaultdict(list)
        for each in self._listing.containers:
            for name in {it.service.name.lower() for it in found.get(each.id, ())}:
                holders[name].append(each)
        for name, unnamed in self._unnamed.items():
            reason = f"another Compose project also uses {name}: set lictor.service to another name"
            # a refusal lasts, or the name would change hands while its owner restarts
            refused = {it.id for it in unnamed if Problem(it.name, reason) in reported}
            others = [it for it in holders[name] if it.id not in refused]
            unnamed_ids = {it.id for it in unnamed}
            labelled = [it for it in others if it.id not in unnamed_ids]
            owners = labelled or [it for it in others if it.id in registered] or others
            projects = {it.compose("project") for it in owners}
            for each in unnamed:
                if each.id in found and {each.compose("project")} != projects:
                    del found[each.id]
                    self.problems.append(Problem(each.name, reason))

    def _requests(self, container: Container) -> list[labels.Request]:
        own = {key: it for key, it in (container.labels or {}).items() if key.startswith("lictor.")}
        if container.compose("oneoff") == "True" or labels.boolean(own, "lictor.ignore"):
            return []
        if container.id in self._listing.errors:
            raise Unusable(self._listing.errors[container.id])
        own.pop("lictor.ignore", None)
        ports, config = self._addresses.ports(container), self._listing.configs.get(container.id)
        if not own and config and (settings := registrator.settings_of(container, config)):
            for key in registrator.without_effect(settings, config, ports):
                self.problems.append(Problem(container.name, f"{key} has no effect"))
            return registrator.requests(container, config, ports)
        is_candidate = self._options.all and (own or self._addresses.has_own_port(container))
        if is_candidate and labels.lacks_name(own):
            name = own["lictor.service"] = container.compose("service") or container.name
            self._unnamed.setdefault(name.lower(), []).append(container)
        return labels.requests(own, ports)

    def _instance(self, container: Container, request: labels.Request) -> Instance:
        address, port = self._addresses.of(container, request.port)
        number, protocol = request.port
        id_ = f"{request.name}-{container.id[:12]}-{number}{protocol}-{self._sync_id}"
        meta = request.meta | {
            "external-source": "docker",
            ENGINE: self._options.engine_id,
            SYNC: self._sync_id,
            CONTAINER_ID: container.id,
            CONTAINER_NAME: container.name,
        }
        service = Service(id_, request.name, address, port, request.tags, meta)
        failure = container.failure(is_stopping=container.id in self._listing.stopping)
        ttl_check = {
            "CheckID": service.ttl_check_id,
            "Name": "Docker container",
            "Notes": "Updated by `lictor sync docker`. It expires if the sync or Docker is down.",
            "Status": "critical" if failure else "passing",
            "TTL": f"{self._options.critical_after:g}s",
            "DeregisterCriticalServiceAfter": "24h",
        }
        checks = [ttl_check]
        if check := request.check(authority(address, port)):
            checks.append({"CheckID": f"service:{id_}:port", "Name": "Container port", **check})
        return Instance(service, tuple(checks), failure)
