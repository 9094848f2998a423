"""Records a promotion, in the promoted datacenter and in each that learns of it."""

from __future__ import annotations

from typing import Final

from lictor.registry.model.commands.cluster import RecordSeeds
from lictor.registry.model.commands.federation import SetPrimary, StopReplication
from lictor.registry.model.promotion import Promotion
from lictor.registry.model.replication import Cursor, PrimaryIdentity
from lictor.registry.state import consul_owned
from lictor.registry.state.commands.seeds import SECONDARY, record_seeds
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY, State, Transaction

from .replication import stop_replication, was_written_here

READ_ALL: Final = -1
"""A cursor's ``restored_at`` that no primary has, so that it sends all records."""


def promotion_of(state: State, datacenter: str) -> Promotion | None:
    """The promotion that holds in ``datacenter``, whose state this is."""
    found = state.promotion.rows.get(ONLY)
    return found if found is not None and found.recorded_in == datacenter else None


def identities(state: State) -> set[str]:
    """Those of the primaries whose records this state has."""
    followed = {cursor.identity for cursor in state.cursors.rows.values()}
    return followed or {own.id for own in state.primary_identity.rows.values()}


def was_replaced(state: State) -> bool:
    """Whether this secondary has been a primary, and has learned of a promotion."""
    return bool(state.promotion.rows and state.primary_identity.rows)


@command(acl=management, growth=None, consul_owns=consul_owned.FEDERATED, timing=None)
def set_primary(tx: Transaction, command: SetPrimary) -> bool:
    """Store the promotion, unless a later one is known, and move the cursors to the new primary."""
    state, new = tx.state, command.promotion
    if (old := promotion_of(state, new.recorded_in)) is not None and old.rank > new.rank:
        return False
    tx.put(state.promotion, new)
    cursors = [cursor for _, cursor in sorted(state.cursors.rows.items())]
    if new.primary == new.recorded_in:
        if "acl" in state.cursors.rows:
            record_seeds(tx, RecordSeeds((SECONDARY,)))  # keeps the ACL bootstrap closed
        for cursor in cursors:
            stop_replication(tx, StopReplication(cursor.stream))
        tx.put(state.primary_identity, PrimaryIdentity(id=new.identity))
    elif all(_can_move(state, cursor, new) for cursor in cursors):  # else it halts until a join
        for cursor in cursors:
            moved = Cursor(stream=cursor.stream, identity=new.identity, restored_at=READ_ALL)
            tx.put(state.cursors, moved, anew=True)
    return True


def _can_move(state: State, cursor: Cursor, promotion: Promotion) -> bool:
    """Whether the stream's records are copies that the new primary has too."""
    return (
        cursor.identity in promotion.former_identities
        and cursor.stream in promotion.streams
        and not was_written_here(state, cursor.stream, cursor.modify_index)
    )


def keep_promotion(state: State, restored: State) -> None:
    """Put the promotion of ``state`` into ``restored``: a restore does not change the primary."""
    if (own := state.promotion.rows.get(ONLY)) is not None:
        restored.promotion.replace(ONLY, restored.promotion.rows.get(ONLY), own, restored.index)
