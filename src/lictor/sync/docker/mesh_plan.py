"""The units that the engine's list asks for, and what they must know of each other. Pure.

Invariants
    I1  A container with invalid labels is a unit without a name, which only gets closed ports.
    I2  Only an inspected container with a network of its own is a unit.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from lictor.connect.intentions.gaps import Gap
from lictor.connect.records import CONTAINER_NAME
from lictor.connect.units import labels
from lictor.connect.units.control import PlacedUnit, Process
from lictor.connect.units.labels import BOOLEANS, Port, Unusable
from lictor.connect.units.mesh_labels import public_ports
from lictor.connect.units.model import Place, Table, Unit
from lictor.sync.errors import Problem

from . import mesh_labels
from .containers import Container, Listing
from .instances import CONTAINER_ID, contenders
from .options import Options

OWNER: Final = "external-docker-mesh"
"""The metadata key by which a sync knows the instances of its units."""
SYNC_SERVICE: Final = "com.docker.compose.service=lictor-sync"
"""The label of the sync that an include adds to a project."""


def claimed_projects(syncs: Iterable[Container]) -> frozenset[str]:
    """The projects that have a Lictor of their own. A sync for the whole host claims none."""
    return frozenset(
        sync.project for sync in syncs if sync.project and re.search("-project[= ]", sync.command)
    )


class Plan:
    """What becomes of each container of ``listing``.

    ``images`` has the labels of each image that is known. ``before`` and ``reported`` are from the
    last listing. The containers of the ``claimed`` projects are left to another Lictor.
    """

    def __init__(
        self,
        listing: Listing,
        images: Mapping[str, Mapping[str, str]],
        options: Options,
        before: Table,
        reported: Set[Problem],
        claimed: Set[str] = frozenset(),
    ) -> None:
        self._listing, self._options = listing, options
        self.containers = {each.id: each for each in listing.containers}
        self.units: dict[str, Unit] = {}
        """The units, by container ID."""
        self.outside: list[Container] = []
        self.foreign: list[Container] = []
        """The labelled containers that are left to another Lictor."""
        self.uninspected: dict[str, str] = {}
        """Why the process of a labelled container is unknown, by the container's ID."""
        self.problems: list[Problem] = []
        self.gaps: list[Gap] = []
        """The containers that can never be units."""
        for container in listing.containers:
            try:
                self._classify(container, images.get(container.image_id), claimed)
            except Unusable as error:
                self._refuse(container, str(error))
        self._refuse_contenders(before, reported)
        failures = {
            id_: self.containers[id_].failure(is_stopping=id_ in listing.stopping)
            for id_, unit in self.units.items()
            if unit.name
        }
        members = (
            mesh_labels.member_of(self.containers[id_], listing.configs[id_], self.units[id_])
            for id_ in sorted(failures)
            if self.containers[id_].compose("oneoff") != "True"
        )
        self.table = Table(self._places(before.places), failures, tuple(members))

    def _classify(
        self, container: Container, image: Mapping[str, str] | None, claimed: Set[str]
    ) -> None:
        if labels.MESH not in container.own_labels:
            self.outside.append(container)
            is_covered = self._options.covers(container) and container.project not in claimed
            if is_covered and (key := mesh_labels.misspelled(container)):
                self.gaps.append(self.gap(container, f"its label {key!r} is not {labels.MESH}"))
            return
        created = mesh_labels.as_created(container, image or {})
        if _is_ignored(container, image):
            self.outside.append(container)
        elif created.project in claimed or not self._options.covers(created):
            self.foreign.append(container)
        elif reason := mesh_labels.shared_network(container):  # I2
            self.gaps.append(self.gap(container, reason))
        elif container.id not in self._listing.pids:  # I2
            cause = self._listing.errors.get(container.id, "the engine has not named its process")
            self.uninspected[container.id] = cause
        else:
            self._add(container, image, self._options.scope(created))

    def _add(self, container: Container, image: Mapping[str, str] | None, scope: str) -> None:
        if not container.addresses:
            raise Unusable("it has no network")
        self.units[container.id] = Unit(container=container.id)  # I1
        if image is None:
            raise Unusable("its image is gone, so its labels may be the image's: recreate it")
        chosen = mesh_labels.chosen_labels(container, image)
        labels.boolean(chosen, "lictor.ignore")
        published = mesh_labels.published_ports(container)
        public = public_ports(published, chosen)
        self.units[container.id] = Unit(container=container.id, public=public)
        config, host_address = self._listing.configs[container.id], self._options.host_address
        unit = mesh_labels.unit_of(container, config, chosen, host_address, scope)
        self.units[container.id] = unit
        for port, protocol in sorted({*published} - {*public, *map(Port, unit.for_host)}):
            reason = f"its published port {port}/{protocol} is closed: add it to {labels.PUBLIC}"
            other = ", or publish it only on 127.0.0.1" if protocol == "tcp" else ""
            self.problems.append(Problem(container.name, f"{reason} to open it to all{other}"))

    def _refuse_contenders(self, before: Table, reported: Set[Problem]) -> None:
        named = [(self.containers[id_], unit.name) for id_, unit in self.units.items() if unit.name]
        by_default, rivals = [], []
        for container, name in named:
            is_default = "lictor.service" not in container.own_labels
            if is_default:
                by_default.append((container, name))
            # A container of no project joins a service on purpose, and none ousts one that serves.
            if is_default or container.project:
                rivals.append((container, name))
        for container, reason in contenders(rivals, by_default, before.failures.keys(), reported):
            if container.id not in before.failures:
                self._refuse(container, reason)

    def _refuse(self, container: Container, reason: str) -> None:
        self.problems.append(Problem(container.name, reason))
        if unit := self.units.get(container.id):
            self.units[container.id] = Unit(container=container.id, public=unit.public)

    def _places(self, before: Iterable[Place]) -> tuple[Place, ...]:
        """Each address with its service, also of former containers: nginx keeps calling those."""
        networks: set[str] = set()
        outside: set[tuple[str, str]] = set()
        inside: set[tuple[str, str]] = set()
        """The addresses that lead to their containers at every port."""
        places: dict[tuple[str, str, int], Place | None] = {}
        for id_, container in self.containers.items():
            unit = self.units.get(id_)
            for network, address in container.addresses:
                networks.add(network)
                if unit is None or not unit.name:
                    outside.add((network, address))
                    exposed = (binding.private_port for binding in container.ports or ())
                    places |= {(network, address, port): None for port in exposed}
                    continue
                places |= {(network, address, port): None for port, _ in unit.public}
                if not unit.is_job:
                    inside.add((network, address))
                    port = 0 if unit.is_undeclared else unit.port
                    place = Place(network, address, port, unit.name, unit.proxy_id)
                    places[network, address, port] = place
        for place in before:
            where = place.network, place.address
            if place.network in networks and where not in inside:
                former = replace(place, proxy_id="", is_hidden=where in outside)
                places.setdefault((*where, place.port), former)
        return tuple(sorted(filter(None, places.values())))

    def placed_units(self, owner: str) -> tuple[PlacedUnit, ...]:
        """The units with their processes, and with the metadata of the sync ``owner``."""
        placed = []
        for id_, unit in self.units.items():
            meta = unit.meta | {
                "external-source": "docker",
                OWNER: owner,
                CONTAINER_ID: id_,
                CONTAINER_NAME: self.containers[id_].name,
            }
            process = Process(id_, self._listing.pids[id_], id_)
            placed.append(PlacedUnit(replace(unit, meta=meta), process))
        return tuple(placed)

    def processes(self, containers: Iterable[Container]) -> tuple[Process, ...]:
        """The processes of those ``containers`` that are inspected and have their own network.

        The parent releases a container that it is never told of after a while.
        """
        pids = self._listing.pids
        return tuple(
            Process(container.id, pids[container.id], container.id)
            for container in containers
            if container.id in pids and not container.shares_network
        )

    def unreachable(self) -> Iterator[Container]:
        """The foreign containers that share a network with a unit, and have no public port."""
        networks = {network for unit in self.units.values() for network in unit.networks}
        for container in self.foreign:
            if any(network in networks for network, _ in container.addresses):
                public: tuple[Port, ...] = ()
                with suppress(Unusable):  # its own Lictor reports the label, and opens no port
                    published = mesh_labels.published_ports(container)
                    public = public_ports(published, container.own_labels)
                if not public:
                    yield container

    def gap(self, container: Container, cause: str) -> Gap:
        """The gap of an open ``container``, whose labels may be invalid."""
        name = container.own_labels.get("lictor.service") or container.default_name
        scope = "" if container in self.foreign else self._options.scope(container)
        return Gap(container.name, labels.qualified(name, scope)[:80], cause)


def service_of_stopped(
    container: Container, image: Mapping[str, str], options: Options, claimed: Set[str]
) -> str:
    """The service that a labelled ``container`` would join if it ran; empty if none."""
    created = mesh_labels.as_created(container, image)
    is_foreign = created.project in claimed or not options.covers(created)
    if is_foreign or container.shares_network or _is_ignored(container, image):
        return ""
    try:
        name = mesh_labels.chosen_labels(container, image)["lictor.service"]
        return labels.Request(
            Port(0), {"service": labels.qualified(name, options.scope(created))}
        ).name
    except Unusable:
        return ""


def _is_ignored(container: Container, image: Mapping[str, str] | None) -> bool:
    is_chosen = image is not None and "lictor.ignore" not in image
    return is_chosen and bool(BOOLEANS.get(container.own_labels.get("lictor.ignore", "")))
