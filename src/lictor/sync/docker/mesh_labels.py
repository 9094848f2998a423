"""The sidecar that a container's labels ask for. Pure. Functions raise Unusable."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches
from ipaddress import ip_address
from typing import Final

from msgspec.structs import replace

from lictor.connect.intentions.flows import PROTOCOLS
from lictor.connect.records import PUBLIC_PORTS, PUBLISHED_PORTS
from lictor.registry.compat import durations

from . import labels
from .containers import Config, Container, Port, Unusable
from .labels import BALANCE, CLOSED, MESH, PUBLIC
from .sidecar_settings import OTHER_PORTS, SIDECAR_PORT, Member, Settings

_COMPOSE: Final = ("com.docker.compose.service", "com.docker.compose.config-hash")
MAX_OTHER_PORTS: Final = 32
"""How many exposed ports callers are told of. An image may expose a range of thousands."""


def shared_network(container: Container) -> str:
    """Why a container in a shared network gets no sidecar: its rules would apply to others."""
    mode = container.host_config.network_mode
    if mode == "host" or "host" in container.networks:
        return "a container in the host's network cannot be in the mesh"
    if mode.startswith("container:"):
        return f"it shares another container's network: give {MESH} to that one"
    return ""


def misspelled(container: Container) -> str:
    """A label that was probably meant to be ``lictor.mesh``; empty if there is none."""
    keys = (key for key, value in (container.labels or {}).items() if value.lower() in PROTOCOLS)
    return next(filter(resembles_mesh, keys), "")


def resembles_mesh(key: str) -> bool:
    """Whether ``key`` is ``lictor.mesh``, apart from a typing mistake."""
    return bool(get_close_matches(key.lower(), [MESH], cutoff=0.85))


def as_created(container: Container, image: Mapping[str, str]) -> Container:
    """``container`` without its project, if it has only inherited that from a committed image."""
    given, key = container.labels or {}, "com.docker.compose.config-hash"
    if key in image and image[key] == given.get(key):
        return replace(container, labels=given | {"com.docker.compose.project": ""})
    return container


def own_labels(container: Container, image: Mapping[str, str]) -> dict[str, str]:
    """The ``lictor.*`` labels, with the default name. A label of the ``image`` grants nothing."""
    given = container.labels or {}
    chosen = {key for key, value in given.items() if image.get(key) != value}
    for key in (MESH, PUBLIC, "lictor.service", "lictor.ignore"):
        if key in given and key not in chosen:
            raise Unusable(f"its image has the label {key}, which only the container may have")
    name = container.name if chosen.isdisjoint(_COMPOSE) else container.default_name
    return {"lictor.service": name} | container.own_labels


def public_ports(published: tuple[Port, ...], own: Mapping[str, str]) -> tuple[Port, ...]:
    """The ports that stay open."""
    text = own.get(PUBLIC, "false").strip().lower()
    if text in {"true", "false"}:
        return published if text == "true" else ()
    return tuple(sorted({labels.parse_port(each.strip()) for each in text.split(",")}))


def published_ports(container: Container) -> tuple[Port, ...]:
    """The application's ports that are published on the host."""
    ports = {each.port for each in container.ports or () if each.public_port}
    return tuple(sorted(ports - {Port(SIDECAR_PORT)}))


def _loopback_ports(container: Container) -> tuple[int, ...]:
    """The TCP ports that only the host itself can call. The source of UDP is easily forged."""
    published = [it for it in container.ports or () if it.public_port and it.type == "tcp"]
    wide = {it.private_port for it in published if not (it.ip and ip_address(it.ip).is_loopback)}
    return tuple(sorted({it.private_port for it in published} - wide - {SIDECAR_PORT}))


def _closed_ports(own: Mapping[str, str], public: Collection[Port]) -> tuple[int, ...]:
    words = own[CLOSED].split(",") if CLOSED in own else ()
    ports = {labels.parse_port(each.strip()) for each in words}
    if both := ports.intersection(public):
        raise Unusable(f"port {min(both).number} is in both {CLOSED} and {PUBLIC}")
    return tuple(sorted(it.number for it in ports if it.protocol == "tcp"))


def _exposed_ports(config: Config) -> list[Port]:
    """The exposed TCP ports. The engine's list omits them in an internal network."""
    ports = {*map(labels.parse_port, config.exposed_ports or ())} - {Port(SIDECAR_PORT)}
    return sorted(it for it in ports if it.protocol == "tcp")


def settings_of(
    container: Container, config: Config, own: Mapping[str, str], host_address: str
) -> Settings:
    """The settings of the sidecar of ``container``. ``own`` is from :func:`own_labels`."""
    public, for_host = public_ports(published_ports(container), own), _loopback_ports(container)
    wide = {*published_ports(container)} - {*map(Port, for_host)}
    is_job, address = container.compose("oneoff") == "True", container.addresses[0][1]
    asked = requested(own, _exposed_ports(config), public, published=wide, is_job=is_job)
    return replace(
        asked,
        container=container.id,
        for_host=() if asked.is_job else for_host,
        gateways=tuple(container.gateways),
        interfaces=tuple(container.interfaces),
        networks=tuple(sorted({network for network, _ in container.addresses})),
        address=address,
        advertised=_published_sidecar(container, host_address) or (address, SIDECAR_PORT),
    )


def requested(
    own: Mapping[str, str],
    exposed: list[Port],
    public: tuple[Port, ...],
    *,
    published: Collection[Port],
    is_job: bool = False,
) -> Settings:
    """The settings that the labels of a container or the annotations of a pod decide."""
    if (protocol := own[MESH].lower()) not in PROTOCOLS:
        raise Unusable(f"{MESH} must be one of {', '.join(sorted(PROTOCOLS))}")
    labels.boolean(own, BALANCE)
    closed = _closed_ports(own, public)
    for_mesh = {MESH, PUBLIC, CLOSED, BALANCE, "lictor.ignore"}
    rest = {key: it for key, it in own.items() if key not in for_mesh}
    if has_no_port := rest.get("lictor.port") == "none":
        del rest["lictor.port"]
    is_undeclared = len(exposed) != 1 and "lictor.port" not in rest
    if is_undeclared:
        exposed = [it for it in exposed if it not in public and it.number not in closed]
    first = [Port(0)] if has_no_port or not exposed else exposed[:1]
    request, *others = labels.requests(rest, first)
    is_job |= has_no_port
    if others:
        raise Unusable(
            "in the mesh all its ports belong to one service: remove the numbered labels"
        )
    if request.port.protocol != "tcp" or request.port.number in {SIDECAR_PORT, OTHER_PORTS}:
        raise Unusable(f"its port must be a TCP port other than {OTHER_PORTS} and {SIDECAR_PORT}")
    if request.port.number in closed:
        raise Unusable(f"{CLOSED} has its declared port: set lictor.port to another, or to none")
    check = request.check("") or {}
    if "Timeout" in check or check.get("HTTP", "").startswith("https:"):
        raise Unusable("in the mesh a check has no TLS and no timeout: use a HEALTHCHECK")
    if check and (is_undeclared or not request.port.number):
        raise Unusable("its check needs a port: set the label lictor.port")
    return Settings(
        container="",
        public=public,
        name=request.name,
        protocol=protocol,
        port=0 if is_job else request.port.number,
        is_undeclared=is_undeclared,
        is_job=is_job,
        closed=closed,
        tags=request.tags,
        meta=request.meta | _public_meta(public, published),
        check=own["lictor.check"] if "HTTP" in check else own.get("lictor.check", "").lower(),
        check_interval=durations.parse(check.get("Interval", "5s")),
    )


def _public_meta(public: Collection[Port], published: Collection[Port]) -> dict[str, str]:
    """The public TCP ports, by which the doctor finds one that undoes a deny."""
    numbers = [it.number for it in public if it.protocol == "tcp"][:MAX_OTHER_PORTS]
    wide = [it for it in numbers if Port(it) in published]
    lists = {PUBLIC_PORTS: numbers, PUBLISHED_PORTS: wide}
    return {key: ",".join(map(str, ports)) for key, ports in lists.items() if ports}


def member_of(container: Container, config: Config, own: Settings) -> Member:
    """What the callers of a container with the settings ``own`` must know."""
    exposed = (it.number for it in _exposed_ports(config))
    found = member(own, exposed, tuple(container.addresses))
    return replace(found, is_balanced=labels.boolean(container.own_labels, BALANCE))


def member(own: Settings, exposed: Iterable[int], addresses: tuple[tuple[str, str], ...]) -> Member:
    """A container or pod with the settings ``own``, as its callers see it."""
    port = 0 if own.is_undeclared else own.port
    public = tuple(number for number, protocol in own.public if protocol == "tcp")
    others = [it for it in exposed if not (own.is_job or it in {port, *public, *own.closed})]
    return Member(
        service=own.name,
        proxy_id=own.proxy_id,
        addresses=addresses,
        port=port,
        other_ports=tuple(others[:MAX_OTHER_PORTS]),
        public=public,
    )


def _published_sidecar(container: Container, host_address: str) -> tuple[str, int] | None:
    found = [it for it in container.ports or () if it.port == Port(SIDECAR_PORT) and it.public_port]
    if not found:
        return None
    first = min(found, key=lambda it: (":" in it.ip, it.ip, it.public_port))
    is_any = not first.ip or ip_address(first.ip).is_unspecified
    return host_address if is_any else first.ip, first.public_port
