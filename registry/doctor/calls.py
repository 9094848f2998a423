"""The calls that sidecars and gateways are configured to make, and where their chains end."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol

from lictor.connect.discovery.chain import Chain, ChainRoute, ChainSplit, Target
from lictor.connect.discovery.compiler import NoChain, compile_chain
from lictor.connect.discovery.config_entries import (
    WILDCARD,
    IngressGateway,
    ProxyDefaults,
    ServiceDefaults,
)
from lictor.connect.discovery.gateway_entries import AnyRoute, HTTPRoute
from lictor.connect.discovery.traffic_entries import (
    Route,
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
)
from lictor.registry.limits.budget import metered
from lictor.registry.model.records import AnyConfigEntry, CheckServiceNode
from lictor.registry.queries.handlers.central_config import mode_of

from .cluster import first_names
from .facts import Facts, Skipped, Unknown, known

PROXY: Final = "connect-proxy"


class Call(NamedTuple):
    """A service or gateway, and a service that it calls."""

    source: str
    destination: str
    datacenter: str
    follows_router: bool = True
    """An API gateway has routes of its own, and takes only the default route of a router."""

    @property
    def subject(self) -> str:
        """As the subject of a finding."""
        return f"{self.source} => {self.destination}"


class Branch(NamedTuple):
    """Where a share of a route's requests ends."""

    targets: tuple[Target, ...]
    """The target, then its failover targets."""
    weight: float
    """In percent."""
    chosen_by: str
    """The entry that leads there, as ``KIND/NAME``; empty if the caller names the target."""


class ListedEntries:
    """The compiler's ``Entries``, over a list."""

    def __init__(self, entries: Iterable[AnyConfigEntry]) -> None:
        self._found: dict[tuple[type, str], Any] = {
            (type(entry), entry.name.lower()): entry for entry in metered(entries)
        }

    def router(self, service: str) -> ServiceRouter | None:
        """The router of a service."""
        return self._found.get((ServiceRouter, service.lower()))

    def splitter(self, service: str) -> ServiceSplitter | None:
        """The splitter of a service."""
        return self._found.get((ServiceSplitter, service.lower()))

    def resolver(self, service: str) -> ServiceResolver | None:
        """The resolver of a service."""
        return self._found.get((ServiceResolver, service.lower()))

    def defaults(self, service: str) -> ServiceDefaults | None:
        """The defaults of a service."""
        return self._found.get((ServiceDefaults, service.lower()))

    def proxy_defaults(self) -> ProxyDefaults | None:
        """The global proxy defaults."""
        return self._found.get((ProxyDefaults, "global"))


class Configuration(Protocol):
    """The part of :class:`.Facts` that declares calls."""

    @property
    def datacenter(self) -> str:
        """The callers' datacenter."""

    @property
    def instances(self) -> Sequence[CheckServiceNode] | Unknown:
        """Its instances."""

    @property
    def entries(self) -> Sequence[AnyConfigEntry] | Unknown:
        """Its config entries."""


def upstreams(facts: Configuration) -> list[Call]:
    """The declared upstreams that are services."""
    return sorted(
        {
            Call(
                proxy.destination_service_name,
                each.destination_name,
                each.datacenter or facts.datacenter,
            )
            for proxy in (instance.service.proxy for instance in metered(known(facts.instances)))
            for each in proxy.upstreams
            if each.destination_type in {"", "service"} and each.destination_name != WILDCARD
        }
    )


def implied_upstreams(facts: Facts) -> list[Call]:
    """The services that an intention allows a transparent proxy by name, if entries route them."""
    entries = ListedEntries(known(facts.entries))
    sources = {
        each.service.proxy.destination_service_name
        for each in metered(known(facts.instances))
        if each.service.kind == PROXY and mode_of(entries, each.service) == "transparent"
    }
    lookups = (entries.router, entries.splitter, entries.resolver)
    return [
        Call(rule.source, rule.destination, facts.datacenter)
        for rule in metered(known(facts.intentions))
        if rule.source in sources
        and rule.action != "deny"
        and any(entry_of(rule.destination) for entry_of in lookups)
    ]


def backends(facts: Configuration) -> list[Call]:
    """Each gateway with each service that its bound routes or its listeners send traffic to."""
    found: set[Call] = set()
    for entry in metered(known(facts.entries)):
        if isinstance(entry, IngressGateway):
            names = (each for each in entry.linked_services() if each != WILDCARD)
            found.update(Call(entry.name, name, facts.datacenter) for name in names)
        elif isinstance(entry, AnyRoute):
            bound = (each.resource for each in entry.status.conditions if each.reason == "Bound")
            found.update(
                Call(one.name, name, facts.datacenter, follows_router=False)
                for one in bound
                if one
                for name in _served(entry)
            )
    return sorted(found)


def _served(route: AnyRoute) -> Iterator[str]:
    if not isinstance(route, HTTPRoute):
        yield from route.service_names
        return
    for rule in route.rules:
        weighted = [each for each in rule.services if each.weight]
        yield from (each.name for each in weighted or rule.services)


def routes_of(chain: Chain) -> tuple[ChainRoute, ...]:
    """The routes of ``chain``. Without a router, one route takes every request."""
    only = ChainRoute(definition=Route(), next_node=chain.start_node)
    return chain.nodes[chain.start_node].routes or (only,)


def branches_of(chain: Chain, route: ChainRoute) -> Iterator[Branch]:
    """The branches that get some of the requests of ``route``."""
    node, destination = chain.nodes[route.next_node], route.definition.destination
    service = (destination.service if destination else "") or chain.service_name
    for leg in node.splits or (ChainSplit(weight=100, next_node=route.next_node),):
        resolver = chain.nodes[leg.next_node].resolver
        assert resolver is not None, "the compiler flattens splitters"
        targets = tuple(chain.targets[each] for each in resolver.targets)
        subset = destination.service_subset if destination else ""
        end = targets[0].service, targets[0].service_subset, targets[0].datacenter
        chosen_by = ""
        if node.splits:
            chosen_by = f"service-splitter/{service}"
        elif end != (service, subset, chain.datacenter):
            chosen_by = f"service-resolver/{service}"
        elif subset or service != chain.service_name:
            chosen_by = f"service-router/{chain.service_name}"
        if leg.weight:
            yield Branch(targets, leg.weight, chosen_by)


def branches(facts: Facts, calls: Iterable[Call]) -> Iterator[tuple[Call, Branch]]:
    """Each call with the target and failovers of each resolver that gets some of its traffic.

    Raises:
        Skipped: after the last, if a chain cannot be compiled, or leads through a service that
            the token cannot read.
    """
    entries, home = ListedEntries(known(facts.entries)), facts.datacenter
    by_start: dict[tuple[str, str, bool], list[Call]] = defaultdict(list)
    for call in metered(calls):
        by_start[call.destination, call.datacenter, call.follows_router].append(call)
    conflict = ""
    unseen: list[str] = []
    for (name, datacenter, follows_router), callers in metered(by_start.items()):
        try:
            chain = compile_chain(entries, name, datacenter=datacenter, trust_domain="", home=home)
        except NoChain as error:
            if facts.authorizer.allows_all("service", "", "read"):
                conflict = f"the config entries of {name} conflict: {error}"
            else:  # an entry that it needs is hidden, such as the protocol of a redirect's target
                unseen += (call.subject for call in callers)
            continue
        services = {name, *(each.service for each in chain.targets.values())}
        if not all(facts.authorizer.allows("service", each, "read") for each in services):
            unseen += (call.subject for call in callers)
            continue
        routes = routes_of(chain) if follows_router else routes_of(chain)[-1:]
        reached: dict[str, Branch] = {}
        for branch in (each for route in routes for each in branches_of(chain, route)):
            reached.setdefault(branch.targets[0].id, branch)
        for branch in reached.values():
            yield from ((call, branch) for call in metered(callers))
    if conflict:
        raise Skipped(conflict)
    if unseen:
        why = "not seen, it leads to a service that the token cannot read"
        raise Skipped(f"{first_names(unseen)}: {why}")
