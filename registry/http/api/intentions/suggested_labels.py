"""The labels ``lictor.allow`` that admit only the calls in use. Pure.

Invariant
    A suggested label admits no call that a container's present label denies.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from lictor.connect.intentions import allow_label
from lictor.connect.intentions.allow_label import UNSCOPED, AllowList, Entry
from lictor.connect.intentions.flows import Pair
from lictor.registry.doctor.containers import AllowLabels, containers_in
from lictor.registry.limits.budget import metered
from lictor.registry.model.records import CheckServiceNode, Record


class SuggestedLabel(Record, frozen=True, kw_only=True):
    """The label ``lictor.allow`` for the containers of one service."""

    service: str
    """The service that is called."""
    containers: tuple[str, ...]
    """The names of its containers."""
    allow: str
    """The label's value. It is empty if nothing calls the service."""


def suggest_labels(
    instances: Sequence[CheckServiceNode], calls: Iterable[Pair]
) -> tuple[list[SuggestedLabel], list[str]]:
    """A label for each service of containers that admits ``calls``, and why some calls lack one."""
    containers: dict[str, set[str]] = defaultdict(set)
    for container in containers_in(instances):
        if container.kind == "container":
            containers[container.service].add(container.name)
    callers: dict[str, set[str]] = defaultdict(set)
    for source, destination in metered(calls):
        callers[destination.lower()].add(source)
    present, labels, risks = AllowLabels(instances), [], []
    for service, names in sorted(containers.items()):
        entries: list[Entry] = []
        for caller in sorted(callers[service.lower()]):
            if allow_label.NAME.fullmatch(written := _written(caller, service)):
                entries += (Entry(written, port) for port in _ports(caller, present.of(service)))
            else:
                risks.append(f"{caller} => {service} cannot be added: no label can hold that name")
        text = allow_label.as_text(entries)
        try:
            allow_label.parse(text)
        except allow_label.InvalidLabel as error:
            risks.append(f"{service} gets no label, because {error}")
            continue
        labels.append(SuggestedLabel(service=service, containers=tuple(sorted(names)), allow=text))
    return labels, risks


def _written(caller: str, service: str) -> str:
    """The spelling of ``caller`` that a label of ``service`` cannot take for one of its project."""
    would_get_scope = UNSCOPED in service and UNSCOPED not in caller
    return caller + UNSCOPED if would_get_scope or caller.endswith(UNSCOPED) else caller


def _ports(caller: str, present: Iterable[AllowList | None]) -> Iterator[int | None]:
    """The ports at which all ``present`` labels admit ``caller``; ``None`` stands for all."""
    listed = [each.ports_of(caller) for each in metered(present) if each is not None]
    if None in listed:
        return
    limits = [set(ports) for ports in listed if ports]
    yield from set.intersection(*limits) if limits else (None,)
