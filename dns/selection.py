"""Instance filtering that reports each exclusion to the trace. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from lictor.registry.model.maintenance.record import is_maintenance
from lictor.registry.model.prepared_query import QueryService
from lictor.registry.model.records import CheckServiceNode
from lictor.registry.queries.handlers.catalog_rows import missing_tags
from lictor.registry.queries.prepared.selection import exclusion_reasons

from .instances import answerable, excluding_check
from .trace import Trace


def healthy(
    instances: Sequence[CheckServiceNode], trace: Trace, *, only_passing: bool
) -> list[CheckServiceNode]:
    """The instances that no check excludes."""
    if trace.enabled:
        for instance in instances:
            check = excluding_check(instance, only_passing=only_passing)
            if check is not None:
                reason = f"check {check.check_id} is {check.status}"
                is_maintained = any(map(is_maintenance, instance.checks))
                trace.omit(instance, "is in maintenance" if is_maintained else reason)
    return answerable(instances, only_passing=only_passing)


def at_port(
    instances: Iterable[CheckServiceNode], name: str, trace: Trace
) -> list[CheckServiceNode]:
    """The ``instances`` that have a port of the lower-cased ``name``, with that as their port."""
    found = []
    for instance in instances:
        if (moved := with_port(instance, name)) is None:
            trace.omit(instance, f"lacks the port {name}")
        else:
            found.append(moved)
    return found


def with_port(instance: CheckServiceNode, name: str) -> CheckServiceNode | None:
    """``instance`` with its port of the lower-cased ``name`` as its port, if it has one."""
    port = next((it.port for it in instance.service.ports if it.name.lower() == name), None)
    return None if port is None else replace(instance, service=replace(instance.service, port=port))


def trace_untagged(
    instances: Iterable[CheckServiceNode], tags: Iterable[str], trace: Trace
) -> None:
    """Trace the ``instances`` that lack one of ``tags``."""
    required = frozenset(tag.lower() for tag in tags)
    for instance in instances:
        if missing := missing_tags(instance.service, required):
            trace.omit(instance, f"lacks the tag {', '.join(sorted(missing))}")


def trace_filtered(
    instances: Iterable[CheckServiceNode], criteria: QueryService, trace: Trace
) -> None:
    """Trace the ``instances`` that a prepared query filters out."""
    objection = exclusion_reasons(criteria)
    for instance in instances:
        if reason := objection(instance):
            trace.omit(instance, reason)
