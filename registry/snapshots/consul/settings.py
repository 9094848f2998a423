"""What an imported state means for the agents' settings, which no snapshot has. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

_KIND: Final = "setting"


def required_settings(imported: State) -> Iterator[Loss]:
    """For each setting that the records depend on, the finding to report if it is off."""
    services = (row.service for row in imported.services.rows.values())
    if imported.ca_roots.rows and any(each.kind or each.connect.native for each in services):
        reason = "it is off, so the imported mesh gets no certificates; set it on all servers"
        yield Loss(_KIND, "connect.enabled", reason)
    if imported.tokens.rows:
        reason = "it is off, so the imported tokens restrict nothing; set it on all agents"
        yield Loss(_KIND, "acl.enabled", reason)
