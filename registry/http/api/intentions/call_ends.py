"""What the catalog shows of the two ends of a call, beyond the decision of the intentions."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from lictor.connect.intentions.match import DEFAULT_NS, WILDCARD
from lictor.connect.records import CONTAINER_NAME, DOCKER_MESH_SERVICE, OUTBOUND_ONLY, POD_NAME
from lictor.registry.acl.permissions import is_allowed
from lictor.registry.compat.url import quoted
from lictor.registry.doctor.calls import PROXY
from lictor.registry.doctor.cluster import first_names
from lictor.registry.http.routing.past import at
from lictor.registry.http.routing.request import Request
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.records import CheckServiceNode, NodeService

from .allow_labels import PROXY_SUFFIX, lacks_declared_port

HTTP_PROTOCOLS: Final = frozenset({"http", "http2", "grpc"})


class End(NamedTuple):
    """The instances of one service, as far as the token may read them."""

    name: str
    meshed: Sequence[CheckServiceNode] = ()
    """The instances and proxies that take the service's calls in the mesh."""
    jobs: Sequence[CheckServiceNode] = ()
    """The service's proxies that only make calls."""
    plain: Sequence[CheckServiceNode] = ()
    is_whole: bool = True
    """Whether the token may read all of them. That does not depend on a hidden service."""
    reports: Sequence[str] = ()
    """If it has no instance: the Docker sync's problems with containers of a like name."""


async def read_end(request: Request, name: str, namespace: str) -> End | None:
    """The instances of ``name``; ``None`` if it does not stand for one service."""
    if name == WILDCARD or namespace != DEFAULT_NS:
        return None
    questions = (
        ServiceHealth(name, connect=True, merged=True),
        ServiceHealth(name + PROXY_SUFFIX),
        ServiceHealth(name),
    )
    mode, authorizer = request.read_options.mode, request.authorizer
    answers = [await request.server.read(at(request, each), mode=mode) for each in questions]
    is_whole = (
        all(is_allowed(authorizer, "service", it, "read") for it in (name, name + PROXY_SUFFIX))
        and authorizer.allows_all("node", "", "read")
        and not any(answer.filtered for answer in answers)
    )
    discovered, proxies, plain = (answer.value for answer in answers)
    outbound = [each for each in proxies if OUTBOUND_ONLY in (each.service.meta or ())]
    meshed = [*discovered, *filter(lacks_declared_port, outbound)]
    jobs = [each for each in outbound if not lacks_declared_port(each)]
    reports: list[str] = []
    if not (meshed or jobs or plain):
        syncs = await request.server.read(
            at(request, ServiceHealth(DOCKER_MESH_SERVICE)), mode=mode
        )
        reports += _reports(name, syncs.value)
    return End(name, meshed, jobs, plain, is_whole, reports)


def _reports(name: str, syncs: Sequence[CheckServiceNode]) -> Iterator[str]:
    """A container with an invalid label has no service, so only its name can lead to it."""
    words = set(_words(name))
    for sync in syncs:
        for line in (line for it in sync.checks if it.service_id for line in it.notes.splitlines()):
            container, _, reason = line.partition(": ")
            if words and words <= set(_words(container)):
                yield f"the Docker sync on {sync.node.name} reports of {container}: {reason}"


def _words(name: str) -> list[str]:
    return re.findall("[a-z0-9]+", name.lower())


def source_warning(end: End, datacenter: str) -> str:
    """Why no known caller has the identity ``end.name``; empty if one has, or if that is hidden."""
    identities = {_identity(each.service) for each in (*end.meshed, *end.jobs, *end.plain)}
    name = quoted(end.name)
    if end.name in identities or not end.is_whole:
        return ""
    if other := next((it for it in sorted(identities) if it.lower() == end.name.lower()), ""):
        return f"the caller is registered as {quoted(other)}, and a source's letter case matters"
    if end.plain:
        return f"{name} has no sidecar, so its calls have no identity that an intention can allow"
    return _absence(end, f"no caller named {name} is registered in {datacenter}")


def _identity(service: NodeService) -> str:
    """The source of an instance's calls; empty if it is outside the mesh."""
    is_meshed = service.kind or service.connect.native
    return (service.proxy.destination_service_name or service.name) if is_meshed else ""


def destination_warning(end: End, datacenter: str) -> str:
    """Why no known instance takes the call; empty if one does, or if that is hidden."""
    name = quoted(end.name)
    if end.meshed or not end.is_whole:
        return ""
    if end.jobs:
        return f"{name} only makes calls, and accepts none"
    if end.plain:
        return f"{name} has no sidecar: the mesh cannot call it, and no intention protects it"
    absent = f"no service named {name} is registered in {datacenter}"
    return _absence(end, f"{absent}, so the call fails unless a route leads elsewhere")


def _absence(end: End, text: str) -> str:
    return "; ".join([text, *end.reports[:1]])


def unseen(source: End | None, destination: End | None) -> str:
    """What the token cannot know about the ends; empty if nothing."""
    parts = []
    if source and not (source.is_whole or source.meshed or source.jobs):
        parts.append(f"the token cannot see whether the caller {quoted(source.name)} exists")
    if destination and not destination.is_whole:
        parts.append(
            f"the token may not read all instances of {quoted(destination.name)}, so it cannot "
            "see whether each takes calls, or has a label lictor.allow"
        )
    return "; ".join(parts)


def without_http(end: End) -> tuple[str, bool]:
    """Which instances see no HTTP request, and why; and whether that is all of them."""
    reasons: dict[str, list[str]] = {}
    for instance in end.meshed:
        service, meta = instance.service, instance.service.meta or {}
        protocol = str((service.proxy.config or {}).get("protocol") or "tcp").lower()
        if lacks_declared_port(instance):
            reason = "no port is declared"
        elif service.kind == PROXY and protocol not in HTTP_PROTOCOLS:
            reason = f"the protocol is {protocol}"
        else:
            continue
        name = meta.get(CONTAINER_NAME) or meta.get(POD_NAME) or service.id
        reasons.setdefault(reason, []).append(name)
    if not reasons:
        return "", False
    reason, names = min(reasons.items())
    text = f"on {first_names(names)}, {reason}, so the proxy sees no request, and denies the call"
    return text, end.is_whole and sum(map(len, reasons.values())) == len(end.meshed)
