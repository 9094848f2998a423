"""The sidecars that the engine's list asks for, and what they must know of each other. Pure.

Invariants
    I1  A container with invalid labels gets a sidecar that only closes its ports.
    I2  Labels reach a sidecar only as :class:`Unit`, never as its image, mounts or privileges.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Set
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from lictor.connect.intentions.gaps import Gap
from lictor.connect.records import CONTAINER_NAME
from lictor.connect.units import labels
from lictor.connect.units.labels import BOOLEANS, Port, Unusable
from lictor.connect.units.mesh_labels import public_ports
from lictor.connect.units.model import AGENT_FOLDER, MODULE, SYNC_FOLDER, Place, Table, Unit
from lictor.sync.errors import Problem

from . import mesh_labels
from .containers import Container, Listing
from .instances import CONTAINER_ID, contenders
from .options import Options

OWNER: Final = "external-docker-mesh"
"""A label of each sidecar, and a metadata key of its registration."""
DIGEST: Final = "external-docker-mesh-digest"
SUFFIX: Final = "-lictor-sidecar"
"""The end of a sidecar's name. Names are unique, so two syncs cannot both add a sidecar."""


class Template(NamedTuple):
    """What all sidecars of one sync share. The folders are paths of the engine's host."""

    image: str
    agent_folder: str
    agent_socket: str
    sync_folder: str
    image_name: str = ""
    """The name by which to find the image again, once a build has removed the ID ``image``."""

    @property
    def owner(self) -> str:
        """The value of :data:`OWNER`."""
        return _digest(self.sync_folder)


class Sidecars:
    """The ``settings`` of the sidecars for ``listing`` by container ID, and its ``problems``.

    ``images`` has the labels of each image that is known. ``before`` and ``reported`` are from the
    last listing.
    """

    def __init__(
        self,
        listing: Listing,
        images: Mapping[str, Mapping[str, str]],
        options: Options,
        before: Table,
        reported: Set[Problem],
    ) -> None:
        self._containers = {each.id: each for each in listing.containers}
        self._configs = listing.configs
        self.settings: dict[str, Unit] = {}
        self.problems: list[Problem] = []
        self.gaps: list[Gap] = []
        """The containers that can have no sidecar."""
        self.others: list[Container] = []
        """The labelled containers that are left to another sync."""
        for each in listing.containers:
            if labels.MESH not in each.own_labels:
                if options.covers(each) and (key := mesh_labels.misspelled(each)):
                    self.gaps.append(gap_of(each, f"its label {key!r} is not {labels.MESH}"))
                continue
            image = images.get(each.image_id)
            try:
                if options.covers(mesh_labels.as_created(each, image or {})):
                    self._add(each, image, options)
                elif not _is_ignored(each, image):
                    self.others.append(each)
            except Unusable as error:
                self._refuse(each, str(error))
        named = [(self._containers[id_], it.name) for id_, it in self.settings.items() if it.name]
        unlabelled = [it for it in named if "lictor.service" not in it[0].own_labels]
        # A container of no project joins a service on purpose, and none ousts one that serves.
        rivals = [it for it in named if it[0].project or it in unlabelled]
        for each, reason in contenders(rivals, unlabelled, before.failures.keys(), reported):
            if each.id not in before.failures:
                self._refuse(each, reason)
        failures = {
            id_: self._containers[id_].failure(is_stopping=id_ in listing.stopping)
            for id_, it in self.settings.items()
            if it.name
        }
        members = (
            mesh_labels.member_of(self._containers[id_], self._configs[id_], self.settings[id_])
            for id_ in sorted(failures)
            if self._containers[id_].compose("oneoff") != "True"
        )
        self.table = Table(self._places(before.places), failures, tuple(members))

    def _add(self, container: Container, image: Mapping[str, str] | None, options: Options) -> None:
        if _is_ignored(container, image):
            return
        if reason := mesh_labels.shared_network(container):
            self.gaps.append(gap_of(container, reason))
            return
        if not container.addresses:
            raise Unusable("it has no network")
        self.settings[container.id] = Unit(container=container.id)  # I1
        if image is None:
            raise Unusable("its image is gone, so its labels may be the image's: recreate it")
        own = mesh_labels.own_labels(container, image)
        labels.boolean(own, "lictor.ignore")
        public = public_ports(mesh_labels.published_ports(container), own)
        self.settings[container.id] = Unit(container=container.id, public=public)
        if (config := self._configs.get(container.id)) is None:
            raise Unusable("it cannot be inspected")
        settings = mesh_labels.settings_of(container, config, own, options.host_address)
        self.settings[container.id] = settings
        opened = {*public, *map(Port, settings.for_host)}
        for port, protocol in sorted({*mesh_labels.published_ports(container)} - opened):
            reason = f"its published port {port}/{protocol} is closed: add it to {labels.PUBLIC}"
            other = ", or publish it only on 127.0.0.1" if protocol == "tcp" else ""
            self.problems.append(Problem(container.name, f"{reason} to open it to all{other}"))

    def _refuse(self, container: Container, reason: str) -> None:
        self.problems.append(Problem(container.name, reason))
        if found := self.settings.get(container.id):
            self.settings[container.id] = Unit(container=container.id, public=found.public)

    def _places(self, before: Iterable[Place]) -> tuple[Place, ...]:
        """Each address with its service, also of former containers: nginx keeps calling those."""
        networks: set[str] = set()
        outside: set[tuple[str, str]] = set()
        inside: set[tuple[str, str]] = set()
        """The addresses that lead to their containers at every port."""
        places: dict[tuple[str, str, int], Place | None] = {}
        for id_, container in self._containers.items():
            own = self.settings.get(id_)
            for network, address in container.addresses:
                networks.add(network)
                if own is None or not own.name:
                    outside.add((network, address))
                    exposed = container.ports or ()
                    places |= {(network, address, it.private_port): None for it in exposed}
                    continue
                places |= {(network, address, port): None for port, _ in own.public}
                inside |= set() if own.is_job else {(network, address)}
                if not own.is_job:
                    port = 0 if own.is_undeclared else own.port
                    place = Place(network, address, port, own.name, own.proxy_id)
                    places[network, address, port] = place
        for it in before:
            if it.network in networks:
                is_taken = (it.network, it.address) in inside
                former = replace(it, proxy_id="", is_hidden=(it.network, it.address) in outside)
                if not is_taken:
                    places.setdefault((it.network, it.address, it.port), former)
        return tuple(sorted(filter(None, places.values())))

    def configs(self, template: Template) -> dict[str, dict[str, Any]]:
        """What the engine creates each sidecar from, by its name."""
        return {
            self._containers[id_].name + SUFFIX: _config(self._containers[id_], it, template)
            for id_, it in self.settings.items()
        }


def gap_of(container: Container, cause: str) -> Gap:
    """The gap of an open ``container``, whose labels may be invalid."""
    service = container.own_labels.get("lictor.service") or container.default_name
    return Gap(container.name, service[:80], cause)


def _is_ignored(container: Container, image: Mapping[str, str] | None) -> bool:
    is_own = image is not None and "lictor.ignore" not in image
    return is_own and bool(BOOLEANS.get(container.own_labels.get("lictor.ignore", "")))


def owner_of(container: Container) -> str:
    """The sync that owns a sidecar. An image can set labels, but not a name or a network."""
    is_joined = container.host_config.network_mode.startswith("container:")
    is_sidecar = is_joined and container.name.endswith(SUFFIX)
    return (container.labels or {}).get(OWNER, "") if is_sidecar else ""


def _config(container: Container, settings: Unit, template: Template) -> dict[str, Any]:
    meta = settings.meta | {
        "external-source": "docker",
        OWNER: template.owner,
        CONTAINER_ID: container.id,
        CONTAINER_NAME: container.name,
    }
    settings = replace(settings, meta=meta, agent_socket=template.agent_socket)
    mounts = {AGENT_FOLDER: template.agent_folder, SYNC_FOLDER: template.sync_folder}
    config = {
        "Image": template.image,
        "Entrypoint": ["python3", "-m", MODULE],
        "Cmd": [msgspec.json.encode(settings, order="sorted").decode()],
        "User": "0:0",  # it gives up root and its capabilities once the rules are installed
        "WorkingDir": "/",
        "Healthcheck": {"Test": ["NONE"]},
        "HostConfig": {
            "NetworkMode": f"container:{container.id}",
            "AutoRemove": True,  # `docker compose down` stops the sync too
            "ReadonlyRootfs": True,
            "CapDrop": ["ALL"],
            # SYS_PTRACE makes seccomp allow pidfd_getfd, which ends Envoy's denied connections
            "CapAdd": ["NET_ADMIN", "SETUID", "SETGID", "SYS_PTRACE"],
            "SecurityOpt": ["no-new-privileges"],
            # unlike Mounts, these work before the agent has ever made its folder
            "Binds": [f"{source}:{target}:ro" for target, source in mounts.items()],
            "Tmpfs": {"/data": "ro", "/consul/data": "ro"},  # instead of the image's volumes
        },
    }
    digest = _digest((config, container.endpoints))
    marks = {OWNER: template.owner, DIGEST: digest, "lictor.ignore": "true"}
    # an image that Compose has built would make it a part of that project
    return config | {"Labels": marks | {"com.docker.compose.project": ""}}


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:16]
