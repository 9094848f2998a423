"""Decides whether a branch of a discovery chain ends at a healthy instance. Pure.

The doctor asks this of the entries that a cluster has, and the CLI of those that it would write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Literal, NamedTuple

from lictor.connect.discovery import release
from lictor.connect.discovery.chain import Target
from lictor.connect.discovery.config_entries import WILDCARD, TerminatingGateway
from lictor.connect.records import POD_NAME
from lictor.registry.errors import Refused
from lictor.registry.filter import HEALTH_FIELDS, apply_filter
from lictor.registry.limits.budget import metered
from lictor.registry.model.maintenance.record import is_maintenance
from lictor.registry.model.records import AnyConfigEntry, CheckServiceNode
from lictor.shell import command_line

from .calls import Branch, ListedEntries
from .facts import Skipped, is_healthy


class DeadEnd(NamedTuple):
    """Why a target has no endpoint."""

    kind: Literal["missing", "subset", "unhealthy", "maintenance"]
    cause: str
    has_pods: bool = False
    """Whether all instances of its service are pods."""


class Catalog:
    """The instances of one datacenter, by the service whose mesh traffic they take."""

    def __init__(
        self, entries: Sequence[AnyConfigEntry], instances: Iterable[CheckServiceNode]
    ) -> None:
        self._entries = ListedEntries(entries)
        self.named: dict[str, list[CheckServiceNode]] = defaultdict(list)
        self._meshed: dict[str, list[CheckServiceNode]] = defaultdict(list)
        for each in metered(instances):
            service = each.service
            self.named[service.name.lower()].append(each)
            native = service.name if service.connect.native else ""
            self._meshed[(service.proxy.destination_service_name or native).lower()].append(each)
        self._gateways: dict[str, list[str]] = defaultdict(list)
        for entry in metered(entries):
            if isinstance(entry, TerminatingGateway):
                for name in entry.linked_services():
                    self._gateways[name.lower()].append(entry.name)
        self._results: dict[str, DeadEnd | None] = {}

    def describe(self, target: Target, home: str) -> str:
        """``target`` in a sentence that is read in the datacenter ``home``."""
        resolver = self._entries.resolver(target.service)
        version = release.generated(resolver).get(target.service_subset) if resolver else None
        return _named(target, home, version)

    def pods_instead(self, branch: Branch) -> list[CheckServiceNode]:
        """The ready pods that take the calls to a Service for ``branch``, which is a dead end.

        They do so only in place of a subset that no route has named.
        """
        target = branch.targets[0]
        if not target.service_subset or branch.chosen_by.startswith("service-router/"):
            return []
        instances = metered(self._meshed.get(target.service.lower(), ()))
        return [each for each in instances if _is_pod(each) and is_healthy(each)]

    def dead_end(self, target: Target) -> DeadEnd | None:
        """Why ``target`` has no healthy endpoint; ``None`` if it has one."""
        if target.id not in self._results:
            self._results[target.id] = self._check(target)
        return self._results[target.id]

    def _check(self, target: Target) -> DeadEnd | None:
        name = target.service.lower()
        instances = self._meshed.get(name, ())
        direct = _among(instances, target)
        if direct is not None and instances and all(map(_is_pod, instances)):
            direct = direct._replace(has_pods=True)
        gateways = self._gateways.get(name) or self._gateways.get(WILDCARD)
        if direct is None or not gateways:
            return direct
        defaults = self._entries.defaults(name)
        is_address = defaults is not None and defaults.destination is not None
        behind = None if is_address else _among(self.named.get(name, ()), target)
        if behind is not None:
            return behind if direct.kind == "missing" else direct
        if any(is_healthy(one) for each in gateways for one in self.named.get(each.lower(), ())):
            return None
        if direct.kind != "missing":
            return direct
        return DeadEnd(
            "unhealthy", f"its terminating gateway {gateways[0]} has no healthy instance"
        )


class Fault(NamedTuple):
    """A branch whose first target has no healthy endpoint."""

    end: DeadEnd
    has_failed_over: bool
    cause: str
    fix: str


def fault_of(
    branch: Branch, catalog_of: Callable[[Target], Catalog | None], home: str
) -> Fault | None:
    """What is wrong with ``branch`` for callers in ``home``, if anything.

    Raises:
        Skipped: the instances of a target that matters are not known.
    """
    first, cause = None, ""
    for target in branch.targets:
        catalog = None if target.external else catalog_of(target)
        if catalog is None:
            raise Skipped(f"the instances of {_named(target, home)} are not known here")
        end = catalog.dead_end(target)
        if first is None:
            if end is None:
                return None
            first, cause = end, f"it leads to {catalog.describe(target, home)}, but {end.cause}"
        elif end is None:
            cause += f"; it has failed over to {catalog.describe(target, home)}"
            return Fault(first, has_failed_over=True, cause=cause, fix=_fix(branch, first))
    assert first is not None
    if len(branch.targets) > 1:
        cause += "; no failover target has a healthy instance either"
    return Fault(first, has_failed_over=False, cause=cause, fix=_fix(branch, first))


def _fix(branch: Branch, end: DeadEnd) -> str:
    target = branch.targets[0]
    fix = {
        "missing": "Start it, or register it with a sidecar_service",
        "subset": "Start an instance whose sidecar's registration matches the filter",
        "unhealthy": "Start an instance and its sidecar, or correct their checks",
        "maintenance": "When the work is done, end a maintenance; `lictor maint -all` says how",
    }[end.kind]
    if end.has_pods and end.kind != "maintenance":
        fix = "Make a pod ready"
        if target.service_subset:
            fix += " whose version or lictor.meta annotations match the subset's filter"
    if not branch.chosen_by:
        return f"{fix}."
    fix += f". Or change {branch.chosen_by}, which sends the traffic there"
    is_movable = not branch.chosen_by.startswith("service-router/")
    if target.service_subset and end.kind != "missing" and is_movable:
        command = command_line("lictor rollout {} -to=VERSION -steps=100", target.service)
        fix += f": `{command}` moves it to a healthy version"
    return f"{fix}."


def _is_pod(instance: CheckServiceNode) -> bool:
    return POD_NAME in (instance.service.meta or {})


def _among(instances: Sequence[CheckServiceNode], target: Target) -> DeadEnd | None:
    if not instances:
        return DeadEnd("missing", "it has no instance in the mesh")
    try:
        chosen = apply_filter(metered(instances), target.subset.filter, HEALTH_FIELDS)
    except Refused as refusal:
        return DeadEnd("subset", f"its filter is invalid: {refusal}")
    if not chosen:
        shown = target.subset.filter.replace("`", '"')  # backquotes cannot be nested
        cause = f"its filter `{shown}` matches none of the service's instances"
        return DeadEnd("subset", f"{cause} ({len(instances)} in the mesh)")
    if any(is_healthy(each, only_passing=target.subset.only_passing) for each in chosen):
        return None
    if all(any(map(is_maintenance, each.checks)) for each in chosen):
        return DeadEnd("maintenance", "each of its instances in the mesh is in maintenance")
    if len(chosen) == 1:
        return DeadEnd("unhealthy", "its only instance in the mesh is not healthy")
    return DeadEnd("unhealthy", f"none of its {len(chosen)} instances in the mesh is healthy")


def _named(target: Target, home: str, version: str | None = None) -> str:
    subset = target.service_subset and f"the subset {target.service_subset} of "
    if version:
        subset = f"the version {version} of "
    where = "" if target.datacenter == home else f" in {target.datacenter}"
    return f"{subset}{target.service}{where}"
