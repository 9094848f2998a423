"""Merges a secondary's policies, roles and tokens into the primary's. Pure.

Tokens link to policies and roles by ID, so one whose name the primary uses for something else can
be renamed without changing anyone's permissions.
"""

from __future__ import annotations

from collections.abc import Hashable
from itertools import count
from typing import Any, Final

from msgspec.structs import replace

from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ANONYMOUS_ID, ACLPolicy, ACLRole, ACLToken, Link
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.federation import PrepareACLs
from lictor.registry.queries.acl_filter import HIDDEN
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.queries.token_resolver import resolve_accessor
from lictor.registry.state.commands.federation.join import relinked
from lictor.registry.state.commands.federation.replication import BUILT_IN
from lictor.registry.state.store import State
from lictor.registry.state.view import View

from .join_merge import Merge, is_same, put

MAX_NAME: Final = 128
KINDS: Final = {"policies": "policy", "roles": "role"}
GRANTING: Final = ("policies", "service_identities", "node_identities", "templated_policies")
"""The fields through which a role or a token gets permissions."""


def merge_acls(merge: Merge, *, keeps_global: bool) -> PrepareACLs:
    """Merge the streams ``acl`` and ``tokens``; return what the secondary must do to follow them.

    ``keeps_global``: whether the tokens that only the secondary has are copied to the primary.
    """
    policies = _merge_named(merge, "policies", list(merge.ours.policies.rows.values()))
    own_roles = [relinked(role, policies, {}) for role in merge.ours.roles.rows.values()]
    roles = _merge_named(merge, "roles", own_roles)
    local = []
    for token in metered(sorted(merge.ours.tokens.rows.values(), key=_accessor)):
        ours, theirs = relinked(token, policies, roles), stored_token(merge.theirs, token.secret_id)
        id_ = token_id(token)
        merge.choice(id_)
        if theirs is not None and not token.local:
            _merge_token(merge, token, ours, theirs)
        elif theirs is not None or token.accessor_id in merge.theirs.tokens.rows:
            merge.problems.append(
                f"{id_} has the accessor or the secret of another token of the primary;"
                " delete one of them"
            )
        elif not token.local:
            merge.only("local", id_, "copy" if keeps_global else "make-local", token.description)
            if keeps_global:
                merge.write("tokens", ours)
            else:
                local.append(token.accessor_id)
    return PrepareACLs(0, merge.datacenter, policies, roles, tuple(local))


def token_id(token: ACLToken) -> str:
    """The ID of a token in a plan."""
    return f"token/{'anonymous' if token.accessor_id == ANONYMOUS_ID else token.accessor_id}"


def permissions(state: State, token: ACLToken, datacenter: str) -> dict[str, str]:
    """The rules that a token of ``state`` has in a datacenter, each with its policy's name."""
    granted = resolve_accessor(View(state), token.accessor_id, ACLSettings(datacenter))
    return {grant.rules: grant.policy for grant in granted.grants}


def _accessor(token: ACLToken) -> str:
    return token.accessor_id


def _merge_named(merge: Merge, name: str, records: list[Any]) -> dict[str, Link]:
    """Merge policies or roles; return the ID and name of each that gets another."""
    table, moves = getattr(merge.theirs, name), {}
    matched = set(BUILT_IN)
    for ours in metered(sorted(records, key=lambda it: (it.name, it.id))):
        if ours.id not in BUILT_IN:
            final = _merge_one(merge, name, ours)
            matched.add(final.id)
            if (final.id, final.name) != (ours.id, ours.name):
                moves[ours.id] = Link(id=final.id, name=final.name)
    listed = {it.name.lower() for it in records}
    for theirs in sorted(table.rows.values(), key=lambda it: it.name):
        if theirs.id not in matched and theirs.name.lower() not in listed:
            merge.only("primary", f"{KINDS[name]}/{theirs.name}", "receive")
    return moves


def _merge_one(merge: Merge, name: str, ours: Any) -> Any:
    """The primary's record that takes the place of ``ours``."""
    table, own = getattr(merge.theirs, name), getattr(merge.ours, name)
    id_ = f"{KINDS[name]}/{ours.name}"
    choice = merge.choice(id_)
    theirs = table.rows.get(ours.id) or next(iter(table.by("name", ours.name.lower())), None)
    if theirs is None:
        merge.only("local", id_, "copy")
        merge.write(name, ours)
        return ours
    if is_same(ours, theirs):
        return theirs
    is_taken = theirs.id != ours.id and (theirs.id in own.rows or theirs.id in BUILT_IN)
    if not is_taken and _meaning(ours) == _meaning(theirs):
        merge.alike(id_, "both grant the same")
    elif is_taken or (theirs.id != ours.id and choice is None):
        renamed = replace(ours, name=_free_name(merge, name, ours.name))
        merge.in_both(id_, "rename", ours, theirs, f"it becomes {renamed.name}")
        merge.write(name, renamed)
        return renamed
    elif merge.conflict(id_, ours, theirs):
        merge.write(name, replace(ours, id=theirs.id, name=theirs.name))
        merge.replaced_primary.append((name, None, theirs))
        return theirs
    merge.replaced_local.append((name, None, own.rows[ours.id]))
    return theirs


def _meaning(record: ACLPolicy | ACLRole) -> Hashable:
    if isinstance(record, ACLPolicy):
        return record.rules, frozenset(record.datacenters)
    return tuple(frozenset(getattr(record, field)) for field in GRANTING)


def _free_name(merge: Merge, name: str, taken: str) -> str:
    suffixes = (f"-{merge.datacenter}{f'-{n}' if n > 1 else ''}" for n in count(1))
    names = (taken[: MAX_NAME - len(suffix)] + suffix for suffix in suffixes)
    tables = (getattr(merge.ours, name), getattr(merge.merged, name))
    return next(it for it in names if not any(table.count("name", it.lower()) for table in tables))


def _merge_token(merge: Merge, stored: ACLToken, ours: ACLToken, theirs: ACLToken) -> None:
    """Two global tokens with one secret become one: a local one is useless in other datacenters."""
    if is_same(ours, theirs):
        return
    id_, merged = token_id(ours), merge.merged
    granted = {field: getattr(ours, field) for field in (*GRANTING, "roles", "rules", "type")}
    as_ours = replace(theirs, **granted, expires_at=ours.expires_at)
    put(merged, "tokens", as_ours)
    rules = permissions(merged, as_ours, merge.datacenter).keys()
    put(merged, "tokens", theirs)
    if (rules, ours.expires_at) == (
        permissions(merged, theirs, merge.datacenter).keys(),
        theirs.expires_at,
    ):
        if ours.accessor_id == ANONYMOUS_ID:
            return
        merge.alike(id_, "both have the same secret and permissions")
    elif merge.conflict(id_, ours, theirs, "both have the same secret"):
        merge.write("tokens", as_ours)
        merge.replaced_primary.append(("tokens", None, replace(theirs, secret_id=HIDDEN)))
        return
    merge.replaced_local.append(("tokens", None, replace(stored, secret_id=HIDDEN)))
