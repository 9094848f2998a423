"""Runs the doctor's test for dead ends on the entries before and after a change. Pure.

It reads instances only for the routes that change, and traffic only for those that would fail.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cache, partial
from typing import Final, NamedTuple

from lictor.connect.discovery import release
from lictor.connect.discovery.chain import Target
from lictor.connect.discovery.compiler import NoChain
from lictor.connect.discovery.config_entries import WILDCARD, TerminatingGateway, links
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.connect.traffic.telemetry import DEFAULT_ROUTE
from lictor.error_codes import ErrorCode
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.doctor.calls import Branch
from lictor.registry.doctor.dead_ends import Catalog, Fault, fault_of
from lictor.registry.doctor.facts import Skipped
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.limits.budget import metered
from lictor.registry.model.apply import NewDeadEnd
from lictor.registry.model.operator.mesh import ReadTrafficRows, TrafficRows
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.mesh import ListGatewayServices
from lictor.registry.model.records import AnyConfigEntry, CheckServiceNode
from lictor.registry.state.mesh_config import INGRESS, TERMINATING
from lictor.remarks import Remark

from .draft import Draft, Entries
from .facts import Facts
from .paths import Path, paths_of_gateway, paths_of_service

CHAIN_KINDS: Final = ("service-router", "service-splitter", "service-resolver")
ROUTE_KINDS: Final = tuple(kind.name for kind in KINDS.values() if kind.is_route)
ROUTING_KINDS: Final = (*CHAIN_KINDS, TERMINATING, INGRESS, *ROUTE_KINDS)
"""The kinds of the entries that decide where traffic goes."""


class Routing(NamedTuple):
    """The result of the check. Each dead end has a remark."""

    remarks: list[Remark]
    dead_ends: list[NewDeadEnd]


def check_routing(draft: Draft, facts: Facts) -> Routing:
    """The dead ends that ``draft`` adds or sends more traffic to, and the releases that it ends."""
    comparison = _Comparison(draft, facts)
    found = comparison.dead_ends()
    remarks = [
        Remark(level="objection" if end.served else "warning", text=end.summary) for end in found
    ]
    warnings = [
        f"every version of {name} gets traffic after this change, also a rejected one, until the "
        "next lictor rollout"
        for name in comparison.ended_releases()
    ]
    if comparison.unknown:
        warnings.append(f"the change was not fully checked for dead ends: {comparison.unknown}")
    return Routing(remarks + [Remark(level="warning", text=text) for text in warnings], found)


class _Comparison:
    def __init__(self, draft: Draft, facts: Facts) -> None:
        self._draft = draft
        self._facts = facts
        self._before, self._after = draft.sides(facts)
        self._changes = {key: it for key, it in draft.changes.items() if key[0] in ROUTING_KINDS}
        self._catalog = cache(self._read_catalog)
        self.unknown = ""
        """Why a route could not be checked, if one could not."""

    def dead_ends(self) -> list[NewDeadEnd]:
        services = self._rerouted()  # first, since it lists the entries that the rest looks up
        relinked: set[str] = set()
        found: list[NewDeadEnd] = []
        for key, entry in self._changes.items():
            old = self._before.get(*key)
            dropped = _linked(old) - _linked(entry)
            relinked |= self._behind(key[1]) if WILDCARD in dropped else dropped
            with suppress(NoChain):  # an entry that it needs is hidden, or not yet read
                before = paths_of_gateway(self._before, old)
                after = paths_of_gateway(self._after, entry)
                found += self._compare("/".join(key), before, after, ())
        for name in sorted(services | relinked):
            with suppress(NoChain):
                before = paths_of_service(self._before, name)
                after = paths_of_service(self._after, name)
                found += self._compare(name, before, after, relinked)
        return found

    def ended_releases(self) -> Iterator[str]:
        """The services whose resolver would no longer keep traffic with the released version."""
        for key, new in self._changes.items():
            old = self._before.get(*key)
            is_kept = isinstance(new, ServiceResolver) and (new.default_subset or new.redirect)
            if isinstance(old, ServiceResolver) and release.records(old) and not is_kept:
                yield old.name

    def _rerouted(self) -> set[str]:
        """The services whose chains may include a changed entry."""
        waiting = [name for kind, name in self._changes if kind in CHAIN_KINDS]
        if not waiting:
            return set()
        users: dict[str, set[str]] = defaultdict(set)
        for side in (self._before, self._after):
            for entry in metered(it for kind in CHAIN_KINDS for it in side.listed(kind)):
                for service in links(entry):
                    users[service.lower()].add(entry.name)
        found: set[str] = set()
        while waiting:
            names = users.pop(waiting.pop().lower(), ())
            found.update(names)
            waiting += names
        return found

    def _behind(self, gateway: str) -> set[str]:
        return {row.service.name for row in self._facts.get(ListGatewayServices(gateway)) or ()}

    def _compare(
        self,
        subject: str,
        before: dict[str, Path],
        after: dict[str, Path],
        relinked: Collection[str],
    ) -> Iterator[NewDeadEnd]:
        """The requests of a route that only one side has take the default route on the other."""
        for label in after | before:
            old = before.get(label) or before.get(DEFAULT_ROUTE) or Path((), ())
            new = after.get(label) or after.get(DEFAULT_ROUTE)
            if new is None or (new == old and subject not in relinked):
                continue
            dead = self._faults(self._after, new)
            if not dead:
                continue
            already = [branch for branch, _ in self._faults(self._before, old)]
            growth = sum(it.weight for it, _ in dead) - sum(it.weight for it in already)
            is_worse = round(growth, 4) > 0 and bool(old.branches)
            # the figures do not show whether a new route matches any request that is served now
            is_served = is_worse and label in before and self._is_served(label, before)
            for branch, fault in dead:
                is_new = all(branch.targets[0].id != it.targets[0].id for it in already)
                # entries are often written before the service is first started
                if is_worse or (is_new and fault.end.kind != "missing"):
                    yield NewDeadEnd(
                        subject=subject,
                        route="" if label == DEFAULT_ROUTE else label,
                        percent=round(branch.weight, 2),
                        cause=fault.cause,
                        served=is_served,
                    )

    def _faults(self, entries: Entries, path: Path) -> list[tuple[Branch, Fault]]:
        found = []
        for branch in path.branches:
            try:
                fault = fault_of(branch, partial(self._known, entries), self._draft.datacenter)
            except (Skipped, RegistryError) as error:
                self.unknown = str(error)
                continue
            if fault is not None and not fault.has_failed_over:
                found.append((branch, fault))
        return found

    def _known(self, entries: Entries, target: Target) -> Catalog | None:
        """The instances that matter to ``target``; ``None`` if hidden ones could serve it."""
        catalog, is_partial = self._catalog(entries, target.service, target.datacenter)
        return None if is_partial and catalog.dead_end(target) else catalog

    def _read_catalog(
        self, entries: Entries, service: str, datacenter: str
    ) -> tuple[Catalog, bool]:
        """The instances that can take the traffic of ``service``, and whether some are unknown."""
        gateways = [it for it in entries.listed(TERMINATING) if _linked(it) & {service, WILDCARD}]
        questions = [ServiceHealth(service, connect=True)]
        if gateways:
            questions += map(ServiceHealth, (service, *(it.name for it in gateways)))
        answers = [self._instances(question, datacenter) for question in questions]
        instances = [each for rows, _ in answers for each in rows]
        visible = {it.name.lower() for it in self._before.listed(TERMINATING)}
        is_partial = any(is_incomplete for _, is_incomplete in answers) or any(
            it.kind == TERMINATING and it.name.lower() not in visible
            for it in (each.service for each in metered(instances))
        )
        settings = (entries.resolver(service), entries.defaults(service))
        return Catalog(
            [*gateways, *(it for it in settings if it is not None)], instances
        ), is_partial

    def _instances(
        self, question: ServiceHealth, datacenter: str
    ) -> tuple[list[CheckServiceNode], bool]:
        there = "" if datacenter == self._draft.datacenter else datacenter
        try:
            rows = self._facts.get(question, there)
        except Refused as error:
            if error.code is not ErrorCode.DATACENTER_UNREACHABLE:
                raise
            return [], False  # the proxies get no endpoints from it either
        acl = self._draft.authorizer
        may_read = acl.allows("service", question.name, "read") and acl.allows_any("node", "read")
        is_complete = rows is not None and may_read and not self._facts.is_filtered(question, there)
        return list(rows or ()), not is_complete

    def _is_served(self, label: str, paths: dict[str, Path]) -> bool:
        """Whether the route ``label`` has had successful or unmeasured traffic lately."""
        is_router_match = label != DEFAULT_ROUTE and DEFAULT_ROUTE in paths
        for service in paths[label].called:
            try:
                figures: TrafficRows | None = self._facts.get(ReadTrafficRows("route", service))
                if figures and not figures.rows:  # its callers may ask for another name
                    figures = self._facts.get(ReadTrafficRows("subset", service))
            except RegistryError as error:
                self.unknown = f"the traffic of {service} is not known: {error}"
                continue
            if figures is None:
                continue
            labels = {it.route for it in figures.rows if it.requests > it.failures or it.open}
            has_other = not is_router_match and labels - paths.keys()
            if label in labels or has_other or figures.uncounted:
                return True
        return False


def _linked(entry: AnyConfigEntry | None) -> set[str]:
    """The services behind ``entry``, if it is that of a terminating gateway."""
    return set(entry.linked_services()) if isinstance(entry, TerminatingGateway) else set()
