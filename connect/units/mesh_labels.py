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


def public_ports(published: tuple[Port, ...], own: Mapping[str, str]) -> tuple[Port, ...]:
    """The ports that stay open."""
    text = own.get(PUBLIC, "false").strip().lower()
    if text in {"true", "false"}:
        return published if text == "true" else ()
    return tuple(sorted({labels.parse_port(each.strip()) for each in text.split(",")}))


def _closed_ports(own: Mapping[str, str], public: Collection[Port]) -> tuple[int, ...]:
    words = own[CLOSED].split(",") if CLOSED in own else ()
    ports = {labels.parse_port(each.strip()) for each in words}
    if both := ports.intersection(public):
        raise Unusable(f"port {min(both).number} is in both {CLOSED} and {PUBLIC}")
    return tuple(sorted(it.number for it in ports if it.protocol == "tcp"))


def requested(
    own: Mapping[str, str],
    exposed: list[Port],
    public: tuple[Port, ...],
    *,
    published: Collection[Port],
    is_job: bool = False,
    scope: str | None = None,
) -> Unit:
    """The unit that ``own``, the labels of a container or the annotations of a pod, ask for.

    A bare name in a label means a service of the Compose project ``scope``, unless that is empty.
    It is ``None`` for a pod, which cannot have ``lictor.allow``.
    """
    if (protocol := own[MESH].lower()) not in PROTOCOLS:
        raise Unusable(f"{MESH} must be one of {', '.join(sorted(PROTOCOLS))}")
    labels.boolean(own, BALANCE)
    closed = _closed_ports(own, public)
    for_mesh = {MESH, PUBLIC, CLOSED, BALANCE, "lictor.ignore"}
    rest = {key: it for key, it in own.items() if key not in for_mesh}
    allow_text = None if scope is None else rest.pop(ALLOW, None)
    if has_no_port := rest.get("lictor.port") == "none":
        del rest["lictor.port"]
    is_undeclared = len(exposed) != 1 and "lictor.port" not in rest
    if is_undeclared:
        exposed = [it for it in exposed if it not in public and it.number not in closed]
    if "lictor.service" in rest:
        rest["lictor.service"] = labels.qualified(rest["lictor.service"], scope or "")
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
        check=own["lictor.check"] if "HTTP" in check else own.get("lictor.check", "").lower(),
        check_interval=durations.parse(check.get("Interval", "5s")),
        allow=None if allow_text is None else labels.allowed_callers(allow_text, scope or ""),
    )


def _public_meta(public: Collection[Port], published: Collection[Port]) -> dict[str, str]:
    """The public TCP ports, by which the doctor finds one that undoes a deny."""
    numbers = [it.number for it in public if it.protocol == "tcp"][:MAX_OTHER_PORTS]
    wide = [it for it in numbers if Port(it) in published]
    lists = {PUBLIC_PORTS: numbers, PUBLISHED_PORTS: wide}
    return {key: ",".join(map(str, ports)) for key, ports in lists.items() if ports}


def member(own: Unit, exposed: Iterable[int], addresses: tuple[tuple[str, str], ...]) -> Member:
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
