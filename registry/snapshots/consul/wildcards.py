"""The services that a gateway's ``*`` links on one side of an import only. Pure.

A *narrow* wildcard takes account of whether a service is in the mesh; see ``mesh_config.py``.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator
from typing import Final

from lictor.connect.discovery.config_entries import KIND_OF, WILDCARD
from lictor.registry.model.migration.record import NARROW_WILDCARDS
from lictor.registry.model.records import Feature
from lictor.registry.model.server_tags import NARROW_MINOR
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.mesh_config import INGRESS, TERMINATING, gateway_services
from lictor.registry.state.store import State
from lictor.registry.state.view import View

_FIRST_NARROW: Final = (1, 11, 8)
_ALWAYS_NARROW: Final = (1, NARROW_MINOR, 0)
"""Between these versions of Consul, the rule depends on the patch release."""

_LEFT_OUT: Final = {
    INGRESS: "services without a sidecar or a native instance",
    TERMINATING: "services with only native instances",
}
_REMEDY: Final = "upgrade all servers first to leave those out"


def consul_rules(imported: State) -> set[bool]:
    """Whether wildcards were narrow in Consul; both values if its version does not settle that."""
    rules: set[bool] = set()
    for row in imported.services.by("name", "consul"):
        text = (row.service.meta or {}).get("version", "")
        found = re.match(r"(\d{1,4})\.(\d{1,4})\.(\d{1,4})", text)
        version = tuple(map(int, found.groups())) if found else _FIRST_NARROW
        rules |= {version >= _FIRST_NARROW, version >= _ALWAYS_NARROW}
    return rules or {False, True}


def record_rule(imported: State) -> None:
    """Make the wildcards narrow if they may have been so in Consul."""
    if True in consul_rules(imported):
        imported.features.put(Feature(name=NARROW_WILDCARDS), index=imported.index)


def wildcard_differences(imported: State, own_rules: Container[bool]) -> Iterator[Loss]:
    """``own_rules`` are those of Lictor's servers that would not adopt Consul's rule."""
    theirs = consul_rules(imported)
    if True in theirs and False in own_rules:
        yield from added_links(imported)
        for kind, gateway in _gateways(imported):
            reason = f"* will also link {_LEFT_OUT[kind]} that register later; {_REMEDY}"
            yield Loss("config entry", f"{kind}/{gateway}", reason)
    elif False in theirs and (True in theirs or True in own_rules):
        for kind, gateway, service in _broad_links(imported):
            reason = f"* in {kind}/{gateway} leaves out {_LEFT_OUT[kind]}, unlike in older Consuls"
            yield Loss("service", service, f"{reason}; name the service in that entry to link it")


def added_links(state: State) -> Iterator[Loss]:
    """A finding for each link that a narrow wildcard would not make."""
    for kind, gateway, service in _broad_links(state):
        reason = f"* in {kind}/{gateway} links it, but today's Consul links no {_LEFT_OUT[kind]}"
        yield Loss("service", service, f"{reason}; {_REMEDY}", widens_access=True)


def _gateways(state: State) -> list[tuple[str, str]]:
    """The kind and name of each entry with a wildcard."""
    entries = state.config_entries.by("link", WILDCARD)
    return sorted((kind, it.name) for it in entries if (kind := KIND_OF[type(it)]) in _LEFT_OUT)


def _broad_links(state: State) -> Iterator[tuple[str, str, str]]:
    for kind, gateway in _gateways(state):
        broad, narrow = (
            set(gateway_services(View(state), gateway, narrow=each)) for each in (False, True)
        )
        names = {link.service.name for link in broad - narrow if link.gateway_kind == kind}
        yield from ((kind, gateway, name) for name in sorted(names))
