"""A snapshot restore revives no deleted token, and does not reopen the ACL bootstrap."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.registry.errors import Refused
from lictor.registry.model.acl import MANAGEMENT_ID, Link, secret_digest
from lictor.registry.model.commands.cluster import CompleteRestore
from lictor.registry.model.records import UsedSeeds
from lictor.registry.state.commands.seeds import MAX_REVOKED, deleted_tokens, token_seed
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.store import ONLY, State

from .bootstrap import reset_index
from .managers import lasting_managers

NO_MANAGER: Final = (
    "the snapshot was not restored: its tokens that manage ACLs were deleted since; restore it "
    "with a token that has global-management, does not expire, and is not from a login"
)


def keep_revocations(state: State, restored: State, command: CompleteRestore) -> None:
    """Change ``restored``, which is about to replace ``state``.

    If that may take away a way to manage the restored cluster, the token that requests the restore
    stays. No other token does: the restore may be meant to undo a break-in.

    Raises:
        Refused: no lasting manager would be left, although the snapshot has one.
    """
    if consul_owns(restored):
        return  # the tokens are replicated from Consul
    had_manager = _has_manager(restored)
    deleted = _deleted_since(state, restored, command) if command.keeps_deletions else []
    for accessor in deleted:
        restored.tokens.delete(accessor, index=restored.index)
    if "acl" not in state.cursors.rows:  # or else the primary datacenter has the global tokens
        _keep_management(state, restored, command.requested_by, has_dropped_tokens=bool(deleted))
        if had_manager and not _has_manager(restored):
            raise Refused(NO_MANAGER)
    _record_displaced(state, restored)


def _has_manager(state: State) -> bool:
    """A command does not know its datacenter, so only policies for all datacenters count."""
    return any(lasting_managers(state, datacenter=""))


def _keep_management(
    state: State, restored: State, requested_by: str, *, has_dropped_tokens: bool
) -> None:
    is_reopened = bool(reset_index(state)) and not reset_index(restored)
    if is_reopened and (bootstrap := state.bootstrap.rows.get(ONLY)) is not None:
        restored.bootstrap.put(bootstrap, index=restored.index)
    has_dropped_managers = _drop_deleted_managers(state, restored)
    if is_reopened or has_dropped_managers or has_dropped_tokens:
        _keep_token(state, restored, requested_by)


def _deleted_since(state: State, restored: State, command: CompleteRestore) -> list[str]:
    """The accessor IDs of the tokens in the cluster's own snapshot that it has deleted since.

    A token is not among them if an earlier restore removed it, or if ``state`` never had it. The
    tokens of hosts follow the records of the hosts.
    """
    spared = {*_displaced(state), *restored.hosts.entries("token")}
    is_secondary = "acl" in state.cursors.rows
    gaps = state.history.extent.gaps if command.has_former_id else ()
    # A rebuilt cluster knows nothing of the time between its first snapshot and its restore.
    unknown = [(gap.saved_time, gap.restored_time) for gap in gaps if gap.saved_index]
    return sorted(
        token.accessor_id
        for token in restored.tokens.rows.values()
        if not state.tokens.count("secret", secret_digest(token.secret_id))
        and (token.local or not is_secondary)
        and token.accessor_id not in spared
        and token.create_index <= state.index
        and not any(start < token.created_at <= end for start, end in unknown)
    )


def _displaced(state: State) -> tuple[str, ...]:
    return state.seeds.rows.get(ONLY, UsedSeeds()).displaced


def _record_displaced(state: State, restored: State) -> None:
    """Remember the tokens that this restore and earlier ones remove, and nobody has deleted."""
    displaced = {*_displaced(state), *map(str, state.tokens.rows)} - restored.tokens.rows.keys()
    if displaced != set(_displaced(restored)):
        saved = restored.seeds.rows.get(ONLY, UsedSeeds())
        restored.seeds.put(replace(saved, displaced=tuple(sorted(displaced))), index=restored.index)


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
