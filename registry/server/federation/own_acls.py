"""Keeps token replication from replacing ACLs that a secondary has written itself."""

from __future__ import annotations

from typing import Final

from lictor.registry.model.acl import ACLToken
from lictor.registry.model.questions.acl import ListPolicies, ListRoles, ListTokens
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.federation.replication import BUILT_IN, rows
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Clock

from .primary import Primary
from .stream import TRANSFER_TIMEOUT, NeedsJoin

LISTS: Final = (ListPolicies(), ListRoles(), ListTokens())


async def require_copies(replica: Replica, clock: Clock, primary: Primary) -> None:
    """Check that the ACLs here, if there are any, were copied from the primary.

    Data from before format 8 has such copies without a cursor.

    Raises:
        NeedsJoin: they were not.
        RegistryError: the primary's ACLs cannot be read.
    """
    await replica.confirm()
    state = replica.machine.state
    if "tokens" in state.cursors.rows or not _shared_ids(state):
        return
    reader = primary.for_replication()
    answers = [await within(clock, TRANSFER_TIMEOUT, reader.read(each)) for each in LISTS]
    theirs = (
        record.accessor_id if isinstance(record, ACLToken) else record.id
        for answer in answers
        for record in answer.value
    )
    state = replica.machine.state
    ours = _shared_ids(state)
    was_primary = state.primary_identity.rows and "acl" not in state.cursors.rows
    if ours and (was_primary or ours.isdisjoint(theirs)):
        raise NeedsJoin("not-federated", "the ACLs of this datacenter are not the primary's")


def _shared_ids(state: State) -> set[object]:
    """The IDs of the policies, roles and global tokens that are not built in."""
    return {key for stream in ("acl", "tokens") for _, key, _ in rows(state, stream)} - BUILT_IN
