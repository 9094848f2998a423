"""The warnings that each entry of a draft would get in the response to its write. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from lictor.connect.discovery import support
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.compiler import NoChain, protocol_of
from lictor.connect.discovery.config_entries import INTENTIONS, ProxyDefaults
from lictor.connect.discovery.gateway_binding import EXCLUSIVE_KIND, exclusive_parents
from lictor.connect.discovery.gateway_entries import API_GATEWAY, AnyRoute, AnyWithStatus
from lictor.connect.discovery.gateway_statuses import GatewayStatuses
from lictor.connect.traffic.telemetry import Edge, ProxyStatus
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.warnings import (
    Read,
    Reading,
    after_write,
    before_write,
    permissions_on_tcp,
)
from lictor.registry.limits.budget import metered
from lictor.registry.model.operator.mesh import ListProxies, ReadTraffic
from lictor.remarks import Remark

from .draft import PROXY_DEFAULTS, SERVICE_DEFAULTS, Draft, Entries
from .facts import Facts

type EnvoyWarnings = Callable[[Mapping[str, Any]], list[str]]


def check_entries(draft: Draft, envoy_warnings: EnvoyWarnings | None, facts: Facts) -> list[Remark]:
    """The warnings for ``draft``. ``envoy_warnings`` checks the ``Config`` of proxy defaults."""
    before, after = (_Responses(draft, side, facts) for side in draft.sides(facts))
    changes_all = draft.has(PROXY_DEFAULTS)

    def warnings(kind: str, name: str) -> Iterator[str]:
        entry = draft.changes[kind, name]
        old = (read := before_write(kind, name)) and before.to(read)
        if entry is None:
            if kind == PROXY_DEFAULTS:
                yield from support.interruptions(old, None)
            if kind in {PROXY_DEFAULTS, SERVICE_DEFAULTS}:
                yield from after.evaluate(permissions_on_tcp(kind, name))
        elif kind != INTENTIONS:
            yield from after.evaluate(after_write(entry, old))
        elif (
            not changes_all and (SERVICE_DEFAULTS, name) not in draft.changes
        ):  # else theirs has it
            yield from after.evaluate(permissions_on_tcp(kind, entry.name))
        if isinstance(entry, ProxyDefaults) and envoy_warnings is not None:
            yield from envoy_warnings(entry.config or {})

    return [
        Remark(level="warning", text=text, item=f"{kind}/{name}")
        for kind, name in draft.changes
        for text in warnings(kind, name)
    ]


class _Responses:
    """Responds to the reads of :mod:`~lictor.registry.config_entries.warnings` from ``entries``."""

    def __init__(self, draft: Draft, entries: Entries, facts: Facts) -> None:
        self._draft = draft
        self._entries = entries
        self._facts = facts
        self._lists: dict[str, list[Any]] = {}
        self._statuses = GatewayStatuses(
            entries.get, self._exclusive_routes, partial(protocol_of, entries)
        )

    def evaluate(self, reading: Reading[list[str]]) -> list[str]:
        response = None
        while True:
            try:
                read = reading.send(response)
            except StopIteration as stop:
                return list(stop.value)
            response = self.to(read)

    def to(self, read: Read) -> Any:
        if read.kind in {ProxyStatus, Edge} and self._facts.missing:
            return None  # the entries that are still missing may make the reports needless
        if read.kind is ProxyStatus:
            return (running := self._facts.visible(ListProxies())) and running.proxies
        if read.kind is Edge:
            traffic = self._facts.visible(ReadTraffic(service=read.name))
            return traffic and traffic.edges
        if read.kind is Chain:
            return self._chain(read.name)
        kind = read.kind_name
        if read.name:
            return self._with_status(kind, self._entries.get(kind, read.name))
        if kind not in self._lists:
            listed = metered(self._entries.listed(kind))
            self._lists[kind] = [self._with_status(kind, entry) for entry in listed]
        return self._lists[kind]

    def _chain(self, service: str) -> Chain | None:
        """``None`` if a hidden entry shapes it."""
        with suppress(NoChain):
            chain = self._entries.chain(service)
            services = {service, *(target.service for target in chain.targets.values())}
            if all(self._may_read(SERVICE_DEFAULTS, name) for name in services):
                return chain
        return None

    def _with_status(self, kind: str, entry: Any) -> Any:
        """``entry`` with its new status, if the draft may change that and nothing is hidden."""
        if not isinstance(entry, AnyWithStatus):
            return entry
        inputs = [(kind, entry.name)]
        if isinstance(entry, AnyRoute):
            inputs += ((API_GATEWAY, parent.name) for parent in entry.parents)
            inputs += ((SERVICE_DEFAULTS, name) for name in entry.service_names)
        changes = self._draft.changes
        is_affected = (PROXY_DEFAULTS, "global") in changes or any(
            (input_kind, name.lower()) in changes for input_kind, name in inputs
        )
        inputs.append((EXCLUSIVE_KIND, ""))  # its rule is also that of certificates
        if is_affected and all(self._may_read(*each) for each in inputs):
            return replace(entry, status=self._statuses.of(entry))
        return entry

    def _exclusive_routes(self, gateway: str) -> list[object]:
        routes = metered(self._entries.listed(EXCLUSIVE_KIND))
        return [route for route in routes if gateway in exclusive_parents(route)]

    def _may_read(self, kind: str, name: str) -> bool:
        return KINDS[kind].read.allows(self._draft.authorizer, name)
