"""The version of the Consul that a state was imported from. No command reads it."""

from __future__ import annotations

import re
from typing import Final

from lictor.registry.model.records import Feature
from lictor.registry.model.server_tags import FIRST_CHANGED_MINOR, LATEST_MINOR

from .store import State

_PREFIX: Final = "imported-from-1."
"""Begins the name of its row among the features."""


def record_version(imported: State) -> None:
    """Store the version of Consul's oldest server, if its responses differ from those of 1.8."""
    servers = imported.services.by("name", "consul")
    minor = min((minor_of((it.service.meta or {}).get("version", "")) for it in servers), default=0)
    if minor >= FIRST_CHANGED_MINOR:
        imported.features.put(Feature(name=f"{_PREFIX}{minor}"), index=imported.index)


def imported_minor(state: State) -> int:
    """The stored minor version, such as 20 for Consul 1.20; 0 if there is none."""
    names = (row.name for row in state.features.rows.values())
    return next((int(it.removeprefix(_PREFIX)) for it in names if it.startswith(_PREFIX)), 0)


def minor_of(version: str) -> int:
    """The minor number of Consul's ``version``; 0 if it has none."""
    found = re.match(r"([1-9]\d{0,3})\.(\d{1,4})", version)
    if found is None:
        return 0
    return int(found[2]) if found[1] == "1" else LATEST_MINOR
