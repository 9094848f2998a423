"""The unit that a container's labels or a pod's annotations ask for.

Pure. Functions raise Unusable.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches
from typing import Final

from lictor.connect.intentions.flows import PROTOCOLS
from lictor.connect.records import PUBLIC_PORTS, PUBLISHED_PORTS
from lictor.registry.compat import durations

from . import labels
from .labels import ALLOW, BALANCE, CLOSED, MESH, PUBLIC, Port, Unusable
from .model import OTHER_PORTS, SIDECAR_PORT, Member, Unit

MAX_OTHER_PORTS: Final = 32
"""How many exposed ports callers are told of. An image may expose a range of thousands."""


def resembles_mesh(key: str) -> bool:
    """Whether ``key`` is ``lictor.mesh``, apart from a typing mistake."""
    return bool(get_close_matches(key.lower(), [MESH], cutoff=0.85))


def public_ports(published: tuple[Port, ...], lictor_labels: Mapping[str, str]) -> tuple[Port, ...]:
    """The ports that stay open."""
    text = lictor_labels.get(PUBLIC, "false").strip().lower()
    if text in {"true", "false"}:
        return published if text == "true" else ()
    return tuple(sorted({labels.parse_port(each.strip()) for each in text.split(",")}))


def _closed_ports(lictor_labels: Mapping[str, str], public: Collection[Port]) -> tuple[int, ...]:
    words = lictor_labels[CLOSED].split(",") if CLOSED in lictor_labels else ()
    ports = {labels.parse_port(each.strip()) for each in words}
    if both := ports.intersection(public):
        raise Unusable(f"port {min(both).number} is in both {CLOSED} and {PUBLIC}")
    return tuple(sorted(port.number for port in ports if port.protocol == "tcp"))


def requested(
    lictor_labels: Mapping[str, str],
    exposed: list[Port],
    public: tuple[Port, ...],
    *,
    published: Collection[Port],
    is_job: bool = False,
    scope: str = "",
) -> Unit:
    """The unit that a container's labels or a pod's annotations, ``lictor_labels``, ask for.

    A bare name in a label means a service of the Compose project ``scope``, unless that is empty.
    """
    if (protocol := lictor_labels[MESH].lower()) not in PROTOCOLS:
        raise Unusable(f"{MESH} must be one of {', '.join(sorted(PROTOCOLS))}")
    labels.boolean(lictor_labels, BALANCE)
    closed = _closed_ports(lictor_labels, public)
    for_mesh = {MESH, PUBLIC, CLOSED, BALANCE, "lictor.ignore"}
    rest = {key: value for key, value in lictor_labels.items() if key not in for_mesh}
    allow_text = rest.pop(ALLOW, None)
    if has_no_port := rest.get("lictor.port") == "none":
        del rest["lictor.port"]
    is_undeclared = len(exposed) != 1 and "lictor.port" not in rest
    if is_undeclared:
        exposed = [port for port in exposed if port not in public and port.number not in closed]
    if "lictor.service" in rest:
        rest["lictor.service"] = labels.qualified(rest["lictor.service"], scope)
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
    check_text = lictor_labels.get("lictor.check", "")
    return Unit(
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
        check=check_text if "HTTP" in check else check_text.lower(),
        check_interval=durations.parse(check.get("Interval", "5s")),
        allow=None if allow_text is None else labels.allowed_callers(allow_text, scope),
    )


def _public_meta(public: Collection[Port], published: Collection[Port]) -> dict[str, str]:
    """The public TCP ports, by which the doctor finds one that undoes a deny."""
    numbers = [port.number for port in public if port.protocol == "tcp"][:MAX_OTHER_PORTS]
    wide = [number for number in numbers if Port(number) in published]
    lists = {PUBLIC_PORTS: numbers, PUBLISHED_PORTS: wide}
    return {key: ",".join(map(str, ports)) for key, ports in lists.items() if ports}


def member(unit: Unit, exposed: Iterable[int], addresses: tuple[tuple[str, str], ...]) -> Member:
    """A container or pod with the settings ``unit``, as its callers see it."""
    port = 0 if unit.is_undeclared else unit.port
    public = tuple(number for number, protocol in unit.public if protocol == "tcp")
    excluded = {port, *public, *unit.closed}
    others = [] if unit.is_job else [number for number in exposed if number not in excluded]
    return Member(
        service=unit.name,
        proxy_id=unit.proxy_id,
        addresses=addresses,
        port=port,
        other_ports=tuple(others[:MAX_OTHER_PORTS]),
        public=public,
    )
