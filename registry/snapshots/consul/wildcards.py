"""The services that a gateway's ``*`` linked in an older Consul, and leaves out here. Pure.

A *narrow* wildcard, such as Lictor's, takes account of whether a service is in the mesh.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery.config_entries import KIND_OF, WILDCARD
from lictor.registry.model.migration.record import NARROW_WILDCARDS
from lictor.registry.model.records import Feature
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.mesh_config import (
    INGRESS,
    TERMINATING,
    gateway_services,
    typical_services,
)
from lictor.registry.state.store import State
from lictor.registry.state.view import View

_FIRST_NARROW: Final = (1, 11, 8)
_ALWAYS_NARROW: Final = (1, 14, 0)
"""Between these versions of Consul, the rule depends on the patch release."""

_LEFT_OUT: Final = {
    INGRESS: "services without a sidecar or a native instance",
    TERMINATING: "services with only native instances",
}


def record_rule(imported: State) -> None:
    """Make a server of 0.6.0 keep the wildcards narrow, if they may have been so in Consul."""
    if max(_server_versions(imported)) >= _FIRST_NARROW:
        imported.features.put(Feature(name=NARROW_WILDCARDS), index=imported.index)


def wildcard_differences(imported: State) -> Iterator[Loss]:
    """A finding for each service that loses a link which it may have had in Consul."""
    if min(_server_versions(imported)) >= _ALWAYS_NARROW:
        return
    for kind, gateway in _gateways(imported):
        reason = f"* in {kind}/{gateway} leaves out {_LEFT_OUT[kind]}, unlike in older Consuls"
        for service in _left_out(View(imported), kind, gateway):
            yield Loss("service", service, f"{reason}; name the service in that entry to link it")


def _server_versions(imported: State) -> list[tuple[int, ...]]:
    """The versions of Consul's servers. An unknown one counts as one that may have either rule."""
    versions = []
    for row in imported.services.by("name", "consul"):
        text = (row.service.meta or {}).get("version", "")
        found = re.match(r"(\d{1,4})\.(\d{1,4})\.(\d{1,4})", text)
        versions.append(tuple(map(int, found.groups())) if found else _FIRST_NARROW)
    return versions or [_FIRST_NARROW]


def _gateways(state: State) -> list[tuple[str, str]]:
    """The kind and name of each entry with a wildcard."""
    entries = state.config_entries.by("link", WILDCARD)
    return sorted((kind, it.name) for it in entries if (kind := KIND_OF[type(it)]) in _LEFT_OUT)


def _left_out(view: View, kind: str, gateway: str) -> list[str]:
    """The services that ``gateway`` would also link if ``*`` stood for every service."""
    possible = gateway_services(view, gateway, wildcard=typical_services(view, None))
    missing = set(possible) - set(gateway_services(view, gateway))
    return sorted({link.service.name for link in missing if link.gateway_kind == kind})
