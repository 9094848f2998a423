"""The sidecar that a container's labels ask for. Pure. Functions raise Unusable."""

from __future__ import annotations

from collections.abc import Mapping
from difflib import get_close_matches
from ipaddress import ip_address
from typing import Final

from msgspec.structs import replace

from lictor.connect.intentions.flows import PROTOCOLS
from lictor.registry.compat import durations

from . import labels
from .containers import Config, Container, Port, Unusable
from .labels import MESH, PUBLIC
from .sidecar_settings import SIDECAR_PORT, Settings

_COMPOSE: Final = ("com.docker.compose.service", "com.docker.compose.config-hash")


def shared_network(container: Container) -> str:
    """Why it can have no sidecar: the rules would close others' ports, and lend them its name."""
    mode = container.host_config.network_mode
    if mode == "host" or "host" in container.networks:
        return "a container in the host's network cannot be in the mesh"
    if mode.startswith("container:"):
        return f"it shares another container's network: give {MESH} to that one"
    return ""


def misspelled(container: Container) -> str:
    """A label that was probably meant to be ``lictor.mesh``; empty if there is none."""
    keys = (key for key, value in (container.labels or {}).items() if value.lower() in PROTOCOLS)
    return next((it for it in keys if get_close_matches(it.lower(), [MESH], cutoff=0.85)), "")


def as_created(container: Container, image: Mapping[str, str]) -> Container:
    """``container`` without its project, if it has only inherited that from a committed image."""
    given, key = container.labels or {}, "com.docker.compose.config-hash"
    if key in image and image[key] == given.get(key):
        return replace(container, labels=given | {"com.docker.compose.project": ""})
    return container


def own_labels(container: Container, image: Mapping[str, str]) -> dict[str, str]:
    """Its ``lictor.*`` labels, with the default name. Those of its ``image`` may grant nothing."""
    given = container.labels or {}
    chosen = {key for key, value in given.items() if image.get(key) != value}
    for key in (MESH, PUBLIC, "lictor.service", "lictor.ignore"):
        if key in given and key not in chosen:
            raise Unusable(f"its image has the label {key}, which only the container may have")
    name = container.name if chosen.isdisjoint(_COMPOSE) else container.default_name
    return {"lictor.service": name} | container.own_labels


def public_ports(container: Container, own: Mapping[str, str]) -> tuple[Port, ...]:
    """Those that stay open."""
    text = own.get(PUBLIC, "false").strip().lower()
    if text in {"true", "false"}:
        return published_ports(container) if text == "true" else ()
    return tuple(sorted({labels.parse_port(each.strip()) for each in text.split(",")}))


def published_ports(container: Container) -> tuple[Port, ...]:
    """Those of the application."""
    ports = {each.port for each in container.ports or () if each.public_port}
    return tuple(sorted(ports - {Port(SIDECAR_PORT)}))


def settings_of(
    container: Container, config: Config, own: Mapping[str, str], host_address: str
) -> Settings:
    """``own`` is from :func:`own_labels`."""
    if (protocol := own[MESH].lower()) not in PROTOCOLS:
        raise Unusable(f"{MESH} must be one of {', '.join(sorted(PROTOCOLS))}")
    public = public_ports(container, own)
    # the list has no ports of a container in an internal network
    ports = {*map(labels.parse_port, config.exposed_ports or ())} - {Port(SIDECAR_PORT)}
    exposed = {it for it in ports if it.protocol == "tcp"}
    rest = {key: it for key, it in own.items() if key not in {MESH, PUBLIC, "lictor.ignore"}}
    if is_job := rest.get("lictor.port") == "none":
        del rest["lictor.port"]
    only_calls = is_job or (len(exposed) != 1 and exposed.issubset(public))
    is_job |= container.compose("oneoff") == "True"
    request, *others = labels.requests(rest, [Port(0)] if only_calls else sorted(exposed))
    if others:
        raise Unusable(f"in the mesh it has one port: list the others in {PUBLIC}")
    if request.port.protocol != "tcp" or request.port.number == SIDECAR_PORT:
        raise Unusable(f"in the mesh its port must be a TCP port other than {SIDECAR_PORT}")
    check = request.check("") or {}
    if "Timeout" in check or check.get("HTTP", "").startswith("https:"):
        raise Unusable("in the mesh a check has no TLS and no timeout: use a HEALTHCHECK")
    if check and not request.port.number:
        raise Unusable("its check needs a port: set the label lictor.port")
    address = container.addresses[0][1]
    return Settings(
        container=container.id,
        public=public,
        name=request.name,
        protocol=protocol,
        port=0 if is_job else request.port.number,
        is_job=is_job,
        tags=request.tags,
        meta=request.meta,
        check=own["lictor.check"] if "HTTP" in check else own.get("lictor.check", "").lower(),
        check_interval=durations.parse(check.get("Interval", "5s")),
        networks=tuple(sorted({network for network, _ in container.addresses})),
        address=address,
        advertised=_published_sidecar(container, host_address) or (address, SIDECAR_PORT),
    )


def _published_sidecar(container: Container, host_address: str) -> tuple[str, int] | None:
    found = [it for it in container.ports or () if it.port == Port(SIDECAR_PORT) and it.public_port]
    if not found:
        return None
    first = min(found, key=lambda it: (":" in it.ip, it.ip, it.public_port))
    is_any = not first.ip or ip_address(first.ip).is_unspecified
    return host_address if is_any else first.ip, first.public_port
