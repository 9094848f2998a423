"""A snapshot restore revives no deleted management token, and does not reopen the ACL bootstrap."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.model.acl import MANAGEMENT_ID, Link, secret_digest
from lictor.registry.model.records import UsedSeeds
from lictor.registry.state.commands.seeds import MAX_REVOKED, deleted_tokens, token_seed
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.store import ONLY, State

from .bootstrap import reset_index


def keep_management(state: State, restored: State, *, requested_by: str) -> None:
    """Change ``restored``, which is about to replace ``state``.

    If that takes away a way to manage the restored cluster, the token with the accessor ID
    ``requested_by`` stays. No other token does: the restore may be meant to undo a break-in.
    """
    if "acl" in state.cursors.rows or consul_owns(restored):
        return  # the tokens are replicated, from the primary datacenter or from Consul
    is_reopened = bool(reset_index(state)) and not reset_index(restored)
    if is_reopened and (bootstrap := state.bootstrap.rows.get(ONLY)) is not None:
        restored.bootstrap.put(bootstrap, index=restored.index)
    has_dropped_tokens = _keep_revocations(state, restored)
    if is_reopened or has_dropped_tokens:
        _keep_token(state, restored, requested_by)


def _keep_revocations(state: State, restored: State) -> bool:
    """Return whether the snapshot had a management token that ``state`` records as deleted."""
    deleted = dict.fromkeys(deleted_tokens(state))
    if not deleted:
        return False
    saved = restored.seeds.rows.get(ONLY, UsedSeeds())
    revoked = tuple(dict.fromkeys(saved.revoked) | deleted)[-MAX_REVOKED:]
    restored.seeds.put(replace(saved, revoked=revoked), index=restored.index)
    managers = restored.tokens.by("policy", MANAGEMENT_ID)
    dropped = sorted(
        token.accessor_id for token in managers if token_seed(token.secret_id) in deleted
    )
    for accessor in dropped:
        restored.tokens.delete(accessor, index=restored.index)
    return bool(dropped)


def _keep_token(state: State, restored: State, accessor: str) -> None:
    """Keep a management token, without its links to records that the snapshot may lack."""
    token = state.tokens.rows.get(accessor)
    if (
        token is None
        or token.auth_method
        or all(link.id != MANAGEMENT_ID for link in token.policies)
    ):
        return
    if accessor in restored.tokens.rows:
        return
    if restored.tokens.count("secret", secret_digest(token.secret_id)):
        return
    if MANAGEMENT_ID not in restored.policies.rows:
        restored.policies.put(state.policies.rows[MANAGEMENT_ID], index=restored.index)
    kept = replace(token, policies=(Link(id=MANAGEMENT_ID),), roles=())
    restored.tokens.put(kept, index=restored.index)
