"""Runs the doctor's test for dead ends on the entries before and after a change.

It reads only the public API, and instances only for the routes that change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cache, partial
from typing import Any

import msgspec

from lictor.client.errors import Refused, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery import release
from lictor.connect.discovery.chain import Target
from lictor.connect.discovery.compiler import NoChain
from lictor.connect.discovery.config_entries import WILDCARD, TerminatingGateway
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.connect.traffic.breakdown import Breakdown
from lictor.connect.traffic.telemetry import DEFAULT_ROUTE
from lictor.error_codes import ErrorCode
from lictor.registry.doctor.calls import Branch
from lictor.registry.doctor.dead_ends import Catalog, Fault, fault_of
from lictor.registry.doctor.facts import Skipped
from lictor.registry.model.records import AnyConfigEntry, CheckServiceNode

from .entries import parsed
from .model import CHAIN_KINDS, Draft, NewDeadEnd
from .paths import Path, Paths


class Preview:
    """The effect of ``draft`` on callers in the datacenter ``home``. Methods raise AgentError."""

    def __init__(self, agent: HTTPClient, draft: Draft, home: str) -> None:
        self._agent = agent
        self._home = home
        self._instances = cache(self._read_instances)
        self.unknown = ""
        """Why a route could not be checked, if one could not."""
        kinds = {*CHAIN_KINDS, "service-defaults", "terminating-gateway", *(it for it, _ in draft)}
        self._live = {
            (kind, entry.name.lower()): entry
            for kind in sorted(kinds)
            for document in agent.get(f"/v1/config/{kind}", {"durations": "text"}).decode(
                list[dict[str, Any]]
            )
            if (entry := parsed(document))
        }
        self._changes = {
            (kind, name.lower()): entry
            for (kind, name), document in draft.items()
            if (entry := parsed(document)) or document is None
        }
        self._before = Paths(list(self._live.values()), self._home)
        self._after = Paths([it for it in (self._live | self._changes).values() if it], self._home)

    def dead_ends(self) -> list[NewDeadEnd]:
        """The dead ends that are new, or get more traffic."""
        relinked: set[str] = set()
        found: list[NewDeadEnd] = []
        for key, entry in self._changes.items():
            old = self._live.get(key)
            dropped = _linked(old) - _linked(entry)
            relinked |= self._behind(key[1]) if WILDCARD in dropped else dropped
            with suppress(NoChain):  # the servers refuse it, and say why
                before, after = self._before.of_gateway(old), self._after.of_gateway(entry)
                found += self._compare("/".join(key), before, after, ())
        entries = (*self._live.items(), *self._changes.items())
        names = {entry.name for (kind, _), entry in entries if entry and kind in CHAIN_KINDS}
        for name in sorted(names | relinked):
            with suppress(NoChain):
                before, after = self._before.of_service(name), self._after.of_service(name)
                found += self._compare(name, before, after, relinked)
        return found

    def ended_releases(self) -> Iterator[str]:
        """The services whose resolver would no longer keep traffic with the released version."""
        for key, new in self._changes.items():
            old = self._live.get(key)
            is_kept = isinstance(new, ServiceResolver) and (new.default_subset or new.redirect)
            if isinstance(old, ServiceResolver) and release.records(old) and not is_kept:
                yield old.name

    def _behind(self, gateway: str) -> set[str]:
        rows = self._agent.get(f"/v1/catalog/gateway-services/{gateway}").value()
        with parsing_response():
            return {row["Service"]["Name"] for row in rows or ()}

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
            # the figures do not say whether a new route matches any request that is served now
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
                        is_served=is_served,
                    )

    def _faults(self, paths: Paths, path: Path) -> list[tuple[Branch, Fault]]:
        found = []
        for branch in path.branches:
            try:
                fault = fault_of(branch, partial(self._catalog, paths), self._home)
            except (Skipped, Refused) as error:
                self.unknown = str(error)
                continue
            if fault is not None and not fault.has_failed_over:
                found.append((branch, fault))
        return found

    def _catalog(self, paths: Paths, target: Target) -> Catalog | None:
        """The instances that matter to ``target``; ``None`` if hidden ones could serve it."""
        names = {target.service, WILDCARD}
        gateways = [it.name for it in paths.entries if _linked(it) & names]
        sources = [f"connect/{target.service}"]
        sources += (f"service/{name}" for name in (target.service, *gateways) if gateways)
        answers = [self._instances(source, target.datacenter) for source in sources]
        instances = [each for rows, _ in answers for each in rows]
        is_partial = any(is_filtered for _, is_filtered in answers) or any(
            it.kind == "terminating-gateway" and (it.kind, it.name.lower()) not in self._live
            for it in (each.service for each in instances)
        )
        catalog = Catalog(paths.entries, instances)
        return None if is_partial and catalog.dead_end(target) else catalog

    def _read_instances(self, source: str, datacenter: str) -> tuple[list[CheckServiceNode], bool]:
        there = HTTPClient(msgspec.structs.replace(self._agent.settings, datacenter=datacenter))
        try:
            response = there.get(f"/v1/health/{source}")
        except Refused as error:
            if error.code is not ErrorCode.DATACENTER_UNREACHABLE:
                raise
            return [], False  # the proxies get no endpoints from it either
        return response.decode(list[CheckServiceNode]), response.is_filtered or response.is_hidden

    def _is_served(self, label: str, paths: dict[str, Path]) -> bool:
        """Whether the route ``label`` has had successful or unmeasured traffic lately."""
        is_router_match = label != DEFAULT_ROUTE and DEFAULT_ROUTE in paths
        for service in paths[label].called:
            try:
                figures = self._figures("routes", service)
                if not figures.rows:  # its callers may ask for another name
                    figures = self._figures("subsets", service)
            except Refused as error:
                self.unknown = f"the traffic of {service} is not known: {error}"
                continue
            labels = {it.route for it in figures.rows if it.requests > it.failures or it.open}
            has_other = not is_router_match and labels - paths.keys()
            if label in labels or has_other or figures.uncounted:
                return True
        return False

    def _figures(self, by: str, service: str) -> Breakdown:
        return self._agent.get(f"/v1/lictor/traffic/{by}", {"service": service}).decode(Breakdown)


def _linked(entry: AnyConfigEntry | None) -> set[str]:
    """The services behind ``entry``, if it is that of a terminating gateway."""
    return set(entry.linked_services()) if isinstance(entry, TerminatingGateway) else set()
