"""A restore on servers that were rebuilt after the loss of all the old ones.

The snapshot's hosts come back whether the new servers are adopted before the restore or after it.
"""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.commands.hosts import AdoptHosts
from lictor.registry.state.store import ONLY, State, Transaction

from .lookup import require_managed, trust_of
from .restore import keep_membership, make_dormant, relinked
from .trust import adopt_into


def recover_hosts(tx: Transaction, restored: State) -> None:
    """Change ``restored``, which is about to replace the state.

    Raises:
        Refused: the servers run with a CA or a key that the snapshot's cluster had given up.
    """
    state = tx.state
    if trust_of(state) is None:
        _record_lost_period(restored, until=tx.time // NANOSECONDS)
    elif adopted_at := _adopted_after(state, restored):
        _record_lost_period(restored, until=adopted_at)
        _adopt_again(tx, restored)
        return
    keep_membership(state, restored)


def _adopted_after(state: State, restored: State) -> int:
    """When this primary was adopted, if that was after a managed primary's snapshot; or else 0.

    Only in its first generation is a cluster sure to have its first hosts. Later, it could be the
    snapshot's own cluster with every host replaced, and a restore must not undo those removals.
    """
    has_secondary = "hosts" in state.cursors.rows or "hosts" in restored.cursors.rows
    if has_secondary or trust_of(restored) is None or require_managed(state).generation > 1:
        return 0
    adopted = (host.enrolled_at for host in state.hosts.rows.values() if not host.invitation_id)
    first = min(adopted, default=0)
    return first if first > restored.time // NANOSECONDS else 0


def _record_lost_period(restored: State, *, until: int) -> None:
    if (saved := trust_of(restored)) is not None:
        periods = (*saved.lost_periods, (restored.time // NANOSECONDS, until))
        restored.host_trust.put(replace(saved, lost_periods=periods), index=restored.index)


def _adopt_again(tx: Transaction, restored: State) -> None:
    """Add the present hosts, with their tokens and invitations, to those of the snapshot."""
    state, merge = tx.state, Transaction(restored)
    merge.time = tx.time
    hosts = tuple(sorted(state.hosts.rows.values(), key=lambda host: host.key))
    write = AdoptHosts(
        require_managed(state),
        state.host_secrets.rows[ONLY],
        hosts=hosts,
        removed=tuple(state.removed_keys.rows.values()),
    )
    known = set(restored.hosts.entries("key-id"))  # these keep the snapshot's tokens
    make_dormant(restored)
    adopt_into(merge, write, state)
    for host in hosts:
        if host.key_id not in known and restored.hosts.count("key-id", host.key_id):
            for token in filter(None, map(state.tokens.rows.get, host.accessors)):
                merge.put(restored.tokens, relinked(token, state, restored))
    for invitation in state.invitations.rows.values():
        merge.put(restored.invitations, invitation)
