"""Checks of the upstreams, redirects and failovers that lead to other datacenters."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from lictor.connect.discovery.compiler import NoChain, compile_chain
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.registry.acl.agent_health import reads_catalog
from lictor.registry.limits.budget import metered
from lictor.registry.queries.handlers.central_config import merged

from .calls import ListedEntries
from .facts import Datacenter, Facts, Finding, Skipped, Unknown, each_known, error, known, warning
from .federation import distrust, share_trust


class Crossing(NamedTuple):
    """A path into another datacenter."""

    subject: str
    datacenter: str
    mode: str
    """The mesh gateway mode."""
    is_failover: bool
    has_caller: bool
    """Whether a sidecar declares it."""

    def finding(self, cause: str, fix: str) -> Finding:
        """An error if requests take this path now, and otherwise a warning."""
        report = error if self.has_caller and not self.is_failover else warning
        verb = "fails over" if self.is_failover else "leads"
        return report(self.subject, f"it {verb} to {self.datacenter}, but {cause}", fix)


class _Start(NamedTuple):
    """A service or prepared query as an upstream."""

    name: str
    datacenter: str
    mode: str = ""
    is_query: bool = False
    has_caller: bool = True


def unknown_datacenters(facts: Facts) -> Iterator[Finding]:
    """Upstreams, redirects and failovers name known datacenters."""
    datacenters = known(facts.datacenters)
    for crossing in _crossings(facts):
        there = datacenters.get(crossing.datacenter)
        if there is None or there.status == "missing":
            yield crossing.finding(
                f"the WAN pool has only {', '.join(sorted(_in_pool(datacenters.values())))}",
                "Correct the name, or join that datacenter with retry_join_wan.",
            )


def untrusted_datacenters(facts: Facts) -> Iterator[Finding]:
    """Upstreams, redirects and failovers stay in the trust domain."""
    for crossing, theirs in each_known(
        there.roots if isinstance(there.roots, Unknown) else (crossing, there.roots)
        for crossing, there in _to_known(facts)
    ):
        ours = known(facts.roots)
        if ours.active_root_id and (cause := distrust(ours, theirs)):
            yield crossing.finding(cause, share_trust(facts, crossing.datacenter))


def missing_gateways(facts: Facts) -> Iterator[Finding]:
    """Traffic to other datacenters has the mesh gateways that its mode needs."""
    own = known(facts.datacenters)[facts.datacenter]
    needs = (
        via.has_gateway
        if isinstance(via.has_gateway, Unknown)
        else (crossing, via.name, via.has_gateway)
        for crossing, there in _to_known(facts)
        for via in {"local": (own, there), "remote": (there,)}.get(crossing.mode, ())
    )
    for crossing, name, has_gateway in each_known(needs):
        if not has_gateway:
            yield crossing.finding(
                f"{name} has no healthy mesh gateway, which the mode {crossing.mode} needs",
                f"Start one in {name} with `lictor connect envoy -gateway=mesh -register`, or set "
                "MeshGateway.Mode to none.",
            )


def _in_pool(datacenters: Iterable[Datacenter]) -> list[str]:
    return [each.name for each in datacenters if each.status != "missing"]


def _to_known(facts: Facts) -> Iterator[tuple[Crossing, Datacenter]]:
    datacenters = known(facts.datacenters)
    for crossing in _crossings(facts):
        if there := datacenters.get(crossing.datacenter):
            yield crossing, there


def _crossings(facts: Facts) -> Iterator[Crossing]:
    """Those of the declared upstreams, then of the other resolvers.

    Raises:
        Skipped: after the last, if there may be more.
    """
    entries = ListedEntries(known(facts.entries))
    found: set[Crossing] = set()
    conflicts = []
    for start, subjects in metered(_starts(facts, entries).items()):
        try:
            paths = set(_paths(entries, start, facts.datacenter))
        except NoChain as conflict:
            conflicts.append(f"the config entries of {start.name} conflict: {conflict}")
            continue
        found.update(Crossing(it, *path, start.has_caller) for path in paths for it in subjects)
    yield from sorted(found)
    if not reads_catalog(facts.authorizer):
        raise Skipped("the token cannot read all services and nodes")
    if conflicts:
        raise Skipped(conflicts[0])


def _starts(facts: Facts, entries: ListedEntries) -> dict[_Start, set[str]]:
    """The distinct upstreams and the resolvers that none of them names, with their subjects."""
    home = facts.datacenter
    found: dict[_Start, set[str]] = defaultdict(set)
    for instance in metered(known(facts.instances)):
        if instance.service.proxy.upstreams:
            proxy = merged(entries, instance.service).proxy
            for each in proxy.upstreams:
                name, is_query = each.destination_name, each.destination_type == "prepared_query"
                start = _Start(name, each.datacenter or home, each.mesh_gateway.mode, is_query)
                found[start].add(f"{proxy.destination_service_name} => {name}")
    called = {it.name.lower() for it in found if it.datacenter == home and not it.is_query}
    for entry in metered(known(facts.entries)):
        if isinstance(entry, ServiceResolver) and entry.name.lower() not in called:
            found[_Start(entry.name, home, has_caller=False)].add(f"service-resolver/{entry.name}")
    return found


def _paths(entries: ListedEntries, start: _Start, home: str) -> Iterator[tuple[str, str, bool]]:
    """The datacenter and gateway mode of each remote target, and whether it is a failover."""
    if start.is_query:
        if start.datacenter != home:
            yield start.datacenter, "", False
        return
    chain = compile_chain(
        entries, start.name, datacenter=start.datacenter, trust_domain="", home=home
    )
    for node in chain.nodes.values():
        for position, name in enumerate(node.resolver.targets if node.resolver else ()):
            target = chain.targets[name]
            if target.datacenter != home and not target.external:
                yield target.datacenter, start.mode or target.mesh_gateway.mode, position > 0
