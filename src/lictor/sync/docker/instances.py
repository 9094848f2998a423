"""The instances that the engine's list asks for. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Set
from typing import Any, Final, NamedTuple

from msgspec import Struct, field

from lictor.connect.records import CONTAINER_NAME
from lictor.connect.units import labels
from lictor.connect.units.labels import Unusable
from lictor.sync.errors import Problem

from . import registrator
from .addresses import Addresses, authority
from .containers import Container, Listing
from .options import Options

ENGINE: Final = "external-docker-engine"
SYNC: Final = "external-docker-sync"
CONTAINER_ID: Final = "external-docker-id"
MAX_SERVICES: Final = 64
"""Of one container, which may expose a range of thousands of ports."""
MAX_NAME: Final = 63
"""Characters in a label of DNS."""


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
        self._unnamed: list[tuple[Container, str]] = []
        """The containers that ``-all`` has named, with that name."""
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
        named = [
            (container, instance.service.name)
            for container in listing.containers
            for instance in found.get(container.id, ())
        ]
        unnamed = [(container, name) for container, name in self._unnamed if container.id in found]
        for each, reason in contenders(named, unnamed, registered, reported):
            del found[each.id]
            self.problems.append(Problem(each.name, reason))
        self.instances = {
            instance.service.id: instance for instances in found.values() for instance in instances
        }

    def _requests(self, container: Container) -> list[labels.Request]:
        given = container.own_labels
        if not self._options.covers(container) or (self._options.mesh and labels.MESH in given):
            return []
        if container.compose("oneoff") == "True" or labels.boolean(given, "lictor.ignore"):
            return []
        if labels.MESH in given:
            raise Unusable(f"{labels.MESH} needs `lictor sync docker -mesh`; its ports are open")
        if container.id in self._listing.errors:
            raise Unusable(self._listing.errors[container.id])
        given.pop("lictor.ignore", None)
        if given.pop(labels.ALLOW, None) is not None:
            reason = f"{labels.ALLOW} has no effect without {labels.MESH}, so anyone can call it"
            self.problems.append(Problem(container.name, reason))
        ports, config = self._addresses.ports(container), self._listing.configs.get(container.id)
        if not given and config and (settings := registrator.settings_of(container, config)):
            for key in registrator.without_effect(settings, config, ports):
                self.problems.append(Problem(container.name, f"{key} has no effect"))
            return registrator.requests(container, config, ports)
        is_candidate = self._options.all and (given or self._addresses.has_own_port(container))
        if is_candidate and labels.lacks_name(given):
            name = given["lictor.service"] = container.default_name
            scope = self._options.scope(container)
            self._unnamed.append((container, labels.qualified(name, scope)))
        return labels.requests(given, ports)

    def _instance(self, container: Container, request: labels.Request) -> Instance:
        address, port = self._addresses.of(container, request.port)
        number, protocol = request.port
        name = labels.qualified(request.name, self._options.scope(container))
        if len(name) > MAX_NAME:
            raise Unusable(f"the name {name} is too long: choose another with lictor.service")
        id_ = f"{name}-{container.id[:12]}-{number}{protocol}-{self._sync_id}"
        meta = request.meta | {
            "external-source": "docker",
            ENGINE: self._options.engine_id,
            SYNC: self._sync_id,
            CONTAINER_ID: container.id,
            CONTAINER_NAME: container.name,
        }
        service = Service(id_, name, address, port, request.tags, meta)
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


def contenders(
    named: Iterable[tuple[Container, str]],
    by_default: Iterable[tuple[Container, str]],
    registered: Set[str],
    reported: Set[Problem],
) -> Iterator[tuple[Container, str]]:
    """Whom to refuse and why, to leave each name that is ``by_default`` to one Compose project."""
    holders = _by_name(named)
    for name, unnamed in _by_name(by_default).items():
        reason = f"another Compose project also uses {name}: set lictor.service to another name"
        # a refusal lasts, or the name would change hands while its owner restarts
        refused = {
            container.id for container in unnamed if Problem(container.name, reason) in reported
        }
        others = [container for container in holders[name] if container.id not in refused]
        unnamed_ids = {container.id for container in unnamed}
        labelled = [container for container in others if container.id not in unnamed_ids]
        owners = (
            labelled or [container for container in others if container.id in registered] or others
        )
        projects = {container.compose("project") for container in owners}
        yield from (
            (container, reason)
            for container in unnamed
            if {container.compose("project")} != projects
        )


def _by_name(named: Iterable[tuple[Container, str]]) -> dict[str, list[Container]]:
    found = defaultdict(list)
    for container, name in named:
        found[name.lower()].append(container)
    return found
