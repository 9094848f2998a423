"""The stored version of the Consul that a state was imported from. Only 0.6.0 acts on it."""

from __future__ import annotations

import re
from typing import Final

from lictor.registry.model.records import Feature

from .store import State

_PREFIX: Final = "imported-from-1."
"""Begins the name of its row among the features."""
_FIRST_MINOR: Final = 11
_LATEST_MINOR: Final = 22
"""The range of the minor versions of Consul 1 that are stored."""


def record_version(imported: State) -> None:
    """Store the version of Consul's oldest server among the features."""
    servers = imported.services.by("name", "consul")
    minor = min(
        (_minor_of((each.service.meta or {}).get("version", "")) for each in servers), default=0
    )
    if minor >= _FIRST_MINOR:
        imported.features.put(Feature(name=f"{_PREFIX}{minor}"), index=imported.index)


def _minor_of(version: str) -> int:
    """The minor number of Consul's ``version``; 0 if it has none."""
    found = re.match(r"([1-9]\d{0,3})\.(\d{1,4})", version)
    if found is None:
        return 0
    return int(found[2]) if found[1] == "1" else _LATEST_MINOR
