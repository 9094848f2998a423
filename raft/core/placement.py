"""Finds the Raft voters whose new address is not committed yet. Quorums count them differently.

The process at a new address may be a clone, and its original may still vote elsewhere. So a quorum
is a majority of the voters at their committed addresses, or else all voters (``quorum.py``). Two
such quorums share a process, unless a majority of the voters is cloned.

Invariants
    M1  A voter has moved while the applied configuration has it at another address than its own.
    M2  A voter has also moved while the log has an unapplied change of its address, which another
        member may have applied. As in a joint configuration, a quorum then is one before and after.
    M3  What a member has acknowledged or voted at one address does not count for another address.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from lictor.raft.membership import decode_change_set
from lictor.raft.messages import EntryKind

if TYPE_CHECKING:
    from .raft import Core


def moved_voters(core: Core, present: Mapping[int, str]) -> frozenset[int]:
    """The voters whose committed address differs from their present or their proposed address.

    ``present`` has the address from which each member sends its messages.
    """
    log, configuration = core.log, core.configuration
    first = max(log.applied, log.base_index) + 1
    proposed = {
        change.member: change.address
        for entry in log.slice(first, log.last_index + 1, max_bytes=2**62, max_entries=2**62)
        if entry.kind == EntryKind.CHANGE
        for change in decode_change_set(entry.data).changes
        if change.address
    }
    return frozenset(
        voter
        for voter, address in configuration.addresses
        if voter in configuration.all_voters
        and not address == present.get(voter, address) == proposed.get(voter, address)  # M1, M2
    )
