"""The versions of the tokens that a secondary datacenter resolves in the primary."""

from __future__ import annotations

from heapq import nsmallest
from operator import attrgetter
from typing import Final

from lictor.registry.model.commands.federation import SetTokenVersion
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Transaction

MAX_VERSIONS: Final = 16_384
EVICTED: Final = 256
"""A full table loses this many of its oldest. A token that is still in use is recorded again."""


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def set_token_version(tx: Transaction, write: SetTokenVersion) -> bool:
    """Record the version, unless another server has recorded it or a later one."""
    table, version = tx.state.token_versions, write.version
    if version.supersedes(table.rows.get(version.accessor)):
        tx.put(table, version)
    if len(table.rows) > MAX_VERSIONS:
        for old in nsmallest(EVICTED, table.rows.values(), key=attrgetter("modify_index")):
            tx.delete(table, old.accessor)
    return tx.has_changed
