"""Service topology: upstreams and downstreams, from registrations and config entries.

A proxy calls its upstreams and an ingress gateway its linked services; both end at the discovery
chain's targets. A transparent proxy may also call whatever intentions allow. Other datacenters and
prepared queries are omitted. For observed traffic, see ``registry/server/traffic/flows.py``.

Invariant
    If B is registered, it is an upstream of A exactly when A is a downstream of B.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import replace

from lictor.connect.discovery.compiler import protocol_of
from lictor.connect.discovery.config_entries import AnyEntry
from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.intentions.match import DEFAULT_NS, WILDCARD, Verdict, decide, for_source
from lictor.connect.intentions.permissions import Permission
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.mesh import ReadTopology
from lictor.registry.model.records import NodeService, ServiceIntentions, destination_key
from lictor.registry.model.responses import Neighbour, Topology
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import query
from lictor.registry.state import mesh_config
from lictor.registry.state.store import mesh_names
from lictor.registry.state.view import View

from . import central_config
from .catalog import service_health
from .catalog_acl import may_read_instance


class _Rule(NamedTuple):
    """An intention in the form needed for a decision."""

    source: str
    source_ns: str
    destination: str
    destination_ns: str
    action: str
    permissions: tuple[Permission, ...] | None
    jwt: JWTRequirement | None


def rules_by_source(entry: ServiceIntentions | None) -> dict[str, list[_Rule]]:
    """The intentions of one destination's record, by source."""
    rules: dict[str, list[_Rule]] = {}
    if entry is None:
        return rules
    for it in metered(entry.sources):
        rule = _Rule(it.name, it.ns, entry.name, entry.ns, it.action, it.permissions, entry.jwt)
        rules.setdefault(it.name, []).append(rule)
    return rules


def _readable(caller: Caller, question: ReadTopology, value: Topology) -> Topology:
    caller.require("service", question.service, "read")
    caller.require("service", value.service, "read")  # the lookup ignores case
    seen = replace(
        value,
        upstreams=_neighbors(caller, value.upstreams),
        downstreams=_neighbors(caller, value.downstreams),
    )
    return replace(seen, filtered=seen != value)


def _neighbors(caller: Caller, found: Iterable[Neighbour]) -> tuple[Neighbour, ...]:
    return tuple(
        replace(row, instances=seen)
        for row in found
        if caller.authorizer.allows("service", row.name, "read")
        and (
            (seen := tuple(filter(partial(may_read_instance, caller), row.instances)))
            or not row.instances
        )
    )


@query(acl=_readable)
def read_topology(view: View, question: ReadTopology) -> Topology:
    """See :class:`ReadTopology`."""
    calls, name = _Calls(view, question), question.service.lower()
    others = ordered(calls.spelled.keys() - {name})
    return Topology(
        service=calls.spelled.get(name, question.service),
        protocol=_protocol(view, name),
        transparent=calls.is_transparent(name),
        upstreams=tuple(filter(None, (calls.between(name, each, shown=each) for each in others))),
        downstreams=tuple(filter(None, (calls.between(each, name, shown=each) for each in others))),
    )


def _protocol(view: View, name: str) -> str:
    """A service's protocol; for an ingress gateway, the one its listeners share, or tcp."""
    spoken = {link.protocol for link in mesh_config.gateway_services(view, name) if link.protocol}
    if not spoken:
        return protocol_of(mesh_config.ViewEntries(view), name)
    return spoken.pop() if len(spoken) == 1 else "tcp"


def _admits(verdict: Verdict) -> bool:
    """Whether it allows at least some requests."""
    return verdict.allowed or verdict.layer == 7


class _Calls:
    """The call graph for one evaluation. Names are lower-cased."""

    def __init__(self, view: View, question: ReadTopology) -> None:
        self._view = view
        self._question = question
        self._entries = mesh_config.ViewEntries(view)
        self._targets = cache(self._read_targets)
        self._rules = cache(self._read_rules)
        self._declared: dict[str, set[str]] = {}
        self._modes: dict[str, set[str]] = {}
        self._in_mesh: set[str] = set()
        self.spelled: dict[str, str] = {}
        """Every possible source or destination in its registered case, which intentions match."""
        for row in metered(view.all(view.state.services)):
            self._in_mesh.update(mesh_names(row))
            self._note(row.service)
        for name in metered(mesh_config.external_destinations(view)):
            self.spelled.setdefault(name.lower(), name)
        for virtual in metered(view.all(view.state.virtual_addresses)):
            if (name := virtual.service) not in self._in_mesh:  # config entries define it
                self._in_mesh.add(name)
                entry = self._routing_entry(name)
                self.spelled.setdefault(name, entry.name if entry else name)

    def _routing_entry(self, name: str) -> AnyEntry | None:
        entries = self._entries
        return entries.router(name) or entries.splitter(name) or entries.resolver(name)

    def _note(self, service: NodeService) -> None:
        is_proxy = service.kind == "connect-proxy"
        spelled = service.proxy.destination_service_name if is_proxy else service.name
        name = spelled.lower()
        self.spelled[name] = min(
            spelled, self.spelled.get(name, spelled)
        )  # independent of the order
        called: list[str] = []
        if is_proxy:
            self._modes.setdefault(name, set()).add(central_config.mode_of(self._entries, service))
            called = [
                each.destination_name
                for each in service.proxy.upstreams
                if each.destination_type != "prepared_query"
                and each.datacenter in {"", self._question.datacenter}
            ]
        elif service.kind in {mesh_config.INGRESS, mesh_config.TERMINATING}:
            for link in mesh_config.gateway_services(self._view, name):
                if link.gateway_kind == mesh_config.INGRESS:
                    called.append(link.service.name)
                else:
                    self._in_mesh.add(link.service.name.lower())
        for each in called:
            self._declared.setdefault(name, set()).update(self._targets(each))

    def _read_targets(self, name: str) -> set[str]:
        """The local targets of the discovery chain of ``name``."""
        here = self._question.datacenter
        if self._routing_entry(name) is None:
            return {name.lower()}
        targets = mesh_config.chain_of(self._view, name, datacenter=here).targets.values()
        return {target.service.lower() for target in targets if target.datacenter == here}

    def _read_rules(self, destination: str, namespace: str) -> dict[str, list[_Rule]]:
        """The intentions of exactly this destination, by source."""
        key = destination_key(destination, namespace)
        return rules_by_source(self._view.get(self._view.state.intentions, key))

    def _verdict(self, caller: str, called: str) -> Verdict:
        source = self.spelled[caller]
        rules = [
            rule
            for end in ((called, DEFAULT_NS), (WILDCARD, DEFAULT_NS), (WILDCARD, WILDCARD))
            for rule in for_source(self._rules(*end), source)
        ]
        return decide(
            rules, source=source, destination=called, default_allow=self._question.default_allow
        )

    def is_transparent(self, name: str) -> bool:
        """Whether it has proxies, and all are transparent."""
        return self._modes.get(name) == {"transparent"}

    def between(self, caller: str, called: str, *, shown: str) -> Neighbour | None:
        """The ``shown`` end of the link from ``caller`` to ``called``; ``None`` if not linked."""
        spend(1)
        is_declared = called in self._declared.get(caller, ())
        is_caught = called in self._in_mesh and "transparent" in self._modes.get(caller, ())
        if not (is_declared or is_caught):
            return None
        verdict = self._verdict(caller, called)
        if not (is_declared or _admits(verdict)):  # intentions apply where the routes end
            ends = (self._verdict(caller, each) for each in sorted(self._targets(called)))
            verdict = next(filter(_admits, ends), verdict)
        rule = verdict.rule
        has_permissions = verdict.layer == 7
        has_exact = rule is not None and WILDCARD not in {rule.source, rule.destination}
        if is_declared:
            source = "proxy-registration"
        elif not _admits(verdict):
            return None
        elif rule is None:
            source = "default-allow"
        else:
            source = "specific-intention" if has_exact else "wildcard-intention"
        return Neighbour(
            name=self.spelled[shown],
            source=source,
            allowed=verdict.allowed,
            has_permissions=has_permissions,
            has_exact=has_exact,
            transparent=self.is_transparent(shown),
            instances=tuple(service_health(self._view, ServiceHealth(shown))),
        )
