"""Which services a caller may reach, and so may add to the figures of. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import Final, NamedTuple

from lictor.connect.intentions.match import DEFAULT_NS, WILDCARD, decide
from lictor.connect.intentions.permissions import Permission
from lictor.registry.model.records import ServiceIntentions, destination_key
from lictor.registry.state.store import State

CHAIN_KINDS: Final = ("service-router", "service-splitter", "service-resolver")
MAX_STEPS: Final = 4096
"""Links between config entries that are followed for one report."""


class _Rule(NamedTuple):
    source: str
    source_ns: str
    destination: str
    destination_ns: str
    action: str
    permissions: tuple[Permission, ...] | None
    jwt: None = None
    """The caller may have a valid one."""


class IntentionIndex:
    """The stored intentions by their two ends, indexed on first use."""

    def __init__(self, *, default_allow: bool) -> None:
        self._default_allow = default_allow
        self._index = 0
        self._rules: dict[Hashable, tuple[ServiceIntentions, dict[str, list[_Rule]]]] = {}

    def allows_any(self, state: State, source: str, destination: str) -> bool:
        """Whether some connection or request from ``source`` could be allowed."""
        if self._index != state.intentions.index:  # frees the deleted ones
            self._index, self._rules = state.intentions.index, {}
        ends = ((destination, DEFAULT_NS), (WILDCARD, DEFAULT_NS), (WILDCARD, WILDCARD))
        entries = [self._by_source(state, *end) for end in ends]
        rules = [
            it for entry in entries for name in (source, WILDCARD) for it in entry.get(name, ())
        ]
        default = self._default_allow
        verdict = decide(rules, source=source, destination=destination, default_allow=default)
        return verdict.access.allows_any

    def _by_source(self, state: State, destination: str, namespace: str) -> dict[str, list[_Rule]]:
        key = destination_key(destination, namespace)
        if (entry := state.intentions.rows.get(key)) is None:
            return {}
        if key not in self._rules or self._rules[key][0] is not entry:
            found: dict[str, list[_Rule]] = {}
            self._rules[key] = (entry, found)
            for each in entry.sources:
                rule = _Rule(
                    each.name, each.ns, entry.name, entry.ns, each.action, each.permissions
                )
                found.setdefault(each.name, []).append(rule)
        return self._rules[key][1]


class PermittedCalls:
    """The decisions for one report of the service ``source`` in ``datacenter``."""

    def __init__(
        self, state: State, intentions: IntentionIndex, source: str, datacenter: str
    ) -> None:
        self.datacenter = datacenter
        self._state = state
        self._intentions = intentions
        self._source = source
        self._reaches = {source: True}
        self._routes: dict[str, bool] = {}
        self._steps = MAX_STEPS

    def reaches(self, service: str) -> bool:
        """Whether the instances of ``service`` accept any of its traffic."""
        if service not in self._reaches:
            self._reaches[service] = self._intentions.allows_any(self._state, self._source, service)
        return self._reaches[service]

    def admits(self, source: str, destination: str) -> bool:
        """As :meth:`reaches`, for the traffic of any ``source``."""
        if source == self._source:
            return self.reaches(destination)
        return self._intentions.allows_any(self._state, source, destination)

    def uses_routes_of(self, service: str) -> bool:
        """Whether it reaches ``service``, or one that its discovery chain leads to.

        A virtual service has routes, but neither instances nor intentions.
        """
        if service not in self._routes:
            self._routes[service] = any(map(self.reaches, self._chain(service)))
        return self._routes[service]

    def _chain(self, service: str) -> Iterator[str]:
        entries = self._state.config_entries.rows
        waiting, seen = [service], {service, ""}
        while waiting:
            yield (name := waiting.pop())
            for kind in CHAIN_KINDS:
                if self._steps > 0 and (entry := entries.get((kind, name.lower()))):
                    linked = entry.linked_services()
                    self._steps -= len(linked)
                    waiting += (each for each in dict.fromkeys(linked) if each not in seen)
                    seen.update(linked)
