"""Seeds: records that a leader creates from its configuration, once in a cluster's life.

They are the initial management token and the entries of ``config_entries.bootstrap``. The state
remembers their names, so that no later leader creates again what an operator has deleted.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.registry.model.acl import MANAGEMENT_ID, ACLToken, secret_digest
from lictor.registry.model.commands.cluster import RecordSeeds
from lictor.registry.model.records import UsedSeeds
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY, State, Transaction

TRACKS_TOKENS: Final = "tracks-tokens"
"""Recorded once a secret that is not recorded can be taken for a new one."""

SECONDARY: Final = "secondary"
"""Recorded by a datacenter that takes its tokens from a primary."""

MAX_REVOKED: Final = 1024
"""Deleted management tokens that are remembered, besides those in a leader's configuration."""

_TOKEN: Final = "token/"  # noqa: S105 - the prefix of a name


def token_seed(secret: str) -> str:
    """The name under which ``secret`` is recorded."""
    return _TOKEN + secret_digest(secret)


def is_used(state: State, name: str) -> bool:
    """Whether the seed ``name`` is recorded."""
    used = state.seeds.rows.get(ONLY)
    return used is not None and (name in used.names or name in used.revoked)


def deleted_tokens(state: State) -> list[str]:
    """The recorded names of the management tokens that no longer exist."""
    used = state.seeds.rows.get(ONLY, UsedSeeds())
    return [
        name
        for name in (*used.revoked, *used.names)
        if name.startswith(_TOKEN) and not state.tokens.count("secret", name.removeprefix(_TOKEN))
    ]


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def record_seeds(tx: Transaction, command: RecordSeeds) -> bool:
    """Record the names; return whether any is new."""
    used = tx.state.seeds.rows.get(ONLY, UsedSeeds())
    tx.put(tx.state.seeds, replace(used, names=tuple(sorted({*used.names, *command.names}))))
    return tx.has_changed


def record_revocation(tx: Transaction, token: ACLToken) -> None:
    """Remember a deleted management token: a server that has not led yet may have its secret."""
    used, name = tx.state.seeds.rows.get(ONLY), token_seed(token.secret_id)
    if used is None:  # as in a log from before format 10
        return
    manages = any(link.id == MANAGEMENT_ID for link in token.policies)
    if manages and not token.auth_method and not is_used(tx.state, name):
        tx.put(tx.state.seeds, replace(used, revoked=(*used.revoked, name)[-MAX_REVOKED:]))
