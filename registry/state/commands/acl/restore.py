"""A snapshot restore revives no deleted token, and does not reopen the ACL bootstrap."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.model.acl import MANAGEMENT_ID, Link, secret_digest
from lictor.registry.model.commands.cluster import CompleteRestore
from lictor.registry.model.records import UsedSeeds
from lictor.registry.state.commands.seeds import MAX_REVOKED, deleted_tokens, token_seed
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.store import ONLY, State

from .bootstrap import reset_index


def keep_revocations(state: State, restored: State, command: CompleteRestore) -> None:
    """Change ``restored``, which is about to replace ``state``.

    If that may take away a way to manage the restored cluster, the token that requests the restore
    stays. No other token does: the restore may be meant to undo a break-in.
    """
    if consul_owns(restored):
        return  # the tokens are replicated from Consul
    deleted = _deleted_since(state, restored) if command.keeps_deletions else []
    for accessor in deleted:
        restored.tokens.delete(accessor, index=restored.index)
    if "acl" in state.cursors.rows:
        return  # global tokens are replicated from the primary datacenter
    is_reopened = bool(reset_index(state)) and not reset_index(restored)
    if is_reopened and (bootstrap := state.bootstrap.rows.get(ONLY)) is not None:
        restored.bootstrap.put(bootstrap, index=restored.index)
    has_dropped_managers = _drop_deleted_managers(state, restored)
    if is_reopened or has_dropped_managers or deleted:
        _keep_token(state, restored, command.requested_by)


def _deleted_since(state: State, restored: State) -> list[str]:
    """The accessor IDs of the tokens in the cluster's own snapshot that it has deleted since.

    A token is not among them if an earlier restore removed it, or if ``state`` is too old to have
    had it. The tokens of hosts follow the records of the hosts.
    """
    gaps, host_tokens = state.history.extent.gaps, restored.hosts.entries("token")
    is_secondary = "acl" in state.cursors.rows
    return sorted(
        token.accessor_id
        for token in restored.tokens.rows.values()
        if not state.tokens.count("secret", secret_digest(token.secret_id))
        and (token.local or not is_secondary)
        and token.accessor_id not in host_tokens
        and token.create_index <= state.index
        and not any(
            gap.saved_time < token.created_at <= gap.restored_time
            for gap in gaps
            if gap.saved_index
        )
    )


def _drop_deleted_managers(state: State, restored: State) -> bool:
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
