"""The unit that a container's labels ask for. Pure. Functions raise Unusable."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Final

from msgspec.structs import replace

from lictor.connect.intentions.flows import PROTOCOLS
from lictor.connect.units import labels
from lictor.connect.units.labels import BALANCE, MESH, PUBLIC, Port, Unusable
from lictor.connect.units.mesh_labels import member, public_ports, requested, resembles_mesh
from lictor.connect.units.model import SIDECAR_PORT, Member, Unit

from .containers import Config, Container

_COMPOSE: Final = ("com.docker.compose.service", "com.docker.compose.config-hash")


def shared_network(container: Container) -> str:
    """Why a container in a shared network is no unit: its rules would apply to others."""
    if container.is_in_host_network:
        return "a container in the host's network cannot be in the mesh"
    if container.shares_network:
        return f"it shares another container's network: give {MESH} to that one"
    return ""


def misspelled(container: Container) -> str:
    """A label that was probably meant to be ``lictor.mesh``; empty if there is none."""
    keys = (key for key, value in (container.labels or {}).items() if value.lower() in PROTOCOLS)
    return next(filter(resembles_mesh, keys), "")


def as_created(container: Container, image: Mapping[str, str]) -> Container:
    """``container`` without its project, if it has only inherited that from a committed image."""
    given, key = container.labels or {}, "com.docker.compose.config-hash"
    if key in image and image[key] == given.get(key):
        return replace(container, labels=given | {"com.docker.compose.project": ""})
    return container


def chosen_labels(container: Container, image: Mapping[str, str]) -> dict[str, str]:
    """The ``lictor.*`` labels, with the default name. A label of the ``image`` grants nothing."""
    given = container.labels or {}
    chosen = {key for key, value in given.items() if image.get(key) != value}
    for key in (MESH, PUBLIC, "lictor.service", "lictor.ignore"):
        if key in given and key not in chosen:
            raise Unusable(f"its image has the label {key}, which only the container may have")
    name = container.name if chosen.isdisjoint(_COMPOSE) else container.default_name
    return {"lictor.service": name} | container.own_labels


def published_ports(container: Container) -> tuple[Port, ...]:
    """The application's ports that are published on the host."""
    ports = {each.port for each in container.ports or () if each.public_port}
    return tuple(sorted(ports - {Port(SIDECAR_PORT)}))


def _loopback_ports(container: Container) -> tuple[int, ...]:
    """The TCP ports that only the host itself can call. The source of UDP is easily forged."""
    published = [
        binding
        for binding in container.ports or ()
        if binding.public_port and binding.type == "tcp"
    ]
    wide = {
        binding.private_port
        for binding in published
        if not (binding.ip and ip_address(binding.ip).is_loopback)
    }
    return tuple(sorted({binding.private_port for binding in published} - wide - {SIDECAR_PORT}))


def _exposed_ports(config: Config) -> list[Port]:
    """The exposed TCP ports. The engine's list omits them in an internal network."""
    ports = {*map(labels.parse_port, config.exposed_ports or ())} - {Port(SIDECAR_PORT)}
    return sorted(port for port in ports if port.protocol == "tcp")


def unit_of(
    container: Container, config: Config, chosen: Mapping[str, str], host_address: str, scope: str
) -> Unit:
    """The unit of ``container``. ``chosen`` is from :func:`chosen_labels`."""
    public, for_host = public_ports(published_ports(container), chosen), _loopback_ports(container)
    wide = {*published_ports(container)} - {*map(Port, for_host)}
    is_job = container.compose("oneoff") == "True"
    _, address = container.addresses[0]
    exposed = _exposed_ports(config)
    asked = requested(chosen, exposed, public, published=wide, is_job=is_job, scope=scope)
    return replace(
        asked,
        container=container.id,
        for_host=() if asked.is_job else for_host,
        gateways=tuple(container.gateways),
        interfaces=tuple(container.interfaces),
        networks=tuple(sorted({network for network, _ in container.addresses})),
        address=address,
        advertised=_published_proxy(container, host_address) or (address, SIDECAR_PORT),
    )


def member_of(container: Container, config: Config, unit: Unit) -> Member:
    """What the callers of a container with ``unit`` must know."""
    exposed = (port.number for port in _exposed_ports(config))
    found = member(unit, exposed, tuple(container.addresses))
    return replace(found, is_balanced=labels.boolean(container.own_labels, BALANCE))


def _published_proxy(container: Container, host_address: str) -> tuple[str, int] | None:
    found = [
        binding
        for binding in container.ports or ()
        if binding.port == Port(SIDECAR_PORT) and binding.public_port
    ]
    if not found:
        return None
    first = min(found, key=lambda binding: (":" in binding.ip, binding.ip, binding.public_port))
    is_any = not first.ip or ip_address(first.ip).is_unspecified
    return host_address if is_any else first.ip, first.public_port
