"""Finds the managers of a state: the tokens that have ``acl:write`` in its datacenter. Pure.

A *lasting* manager is one that an operator can rely on. It has no expiration time, is not from a
login, does not go with a host, and has the permission from a policy.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from lictor.registry.acl.authorizer import Grant, compile_rights, granted
from lictor.registry.acl.legacy_rules import translated
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import MANAGEMENT_ID, ACLPolicy, ACLRole, ACLToken
from lictor.registry.state.store import State

_MAY_HAVE_ACL_RULE: Final = re.compile(r"acl|\\", re.IGNORECASE)
"""Spares parsing other rules. An escape can spell any name."""


def holders(state: State, token: ACLToken) -> list[ACLToken | ACLRole]:
    """``token``, and the roles that it links."""
    return [token, *filter(None, (state.roles.rows.get(link.id) for link in token.roles))]


def manages(state: State, token: ACLToken, datacenter: str) -> bool:
    """Whether ``token`` is a manager."""
    if 0 < token.expires_at <= state.time:
        return False
    templated = [each for holder in holders(state, token) for each in holder.templated_policies]
    grants = granted(_policies(state, token), templated=templated, datacenter=datacenter)
    if _MAY_HAVE_ACL_RULE.search(token.rules):
        try:
            grants = (*grants, Grant("", translated(token.rules)))
        except Refused:  # no request can use the token
            return False
    return _allow_acl_write(grants)


def is_lasting_manager(state: State, token: ACLToken, datacenter: str) -> bool:
    """Whether ``token`` is a lasting manager."""
    if token.expires_at or token.auth_method:
        return False
    outlives_host = any(link.id == MANAGEMENT_ID for link in token.policies)
    if state.hosts.count("token", token.accessor_id) and not outlives_host:
        return False
    from_policies = granted(_policies(state, token), datacenter=datacenter)
    return _allow_acl_write(from_policies) and manages(state, token, datacenter)


def lasting_managers(state: State, datacenter: str) -> Iterator[ACLToken]:
    """The lasting managers, with repeats, found by their links. Stop early to read few records."""
    granting = (
        policy.id
        for policy in metered(state.policies.rows.values())
        if policy.id != MANAGEMENT_ID and _allow_acl_write(granted([policy], datacenter=datacenter))
    )
    for id_ in chain([MANAGEMENT_ID], granting):
        by_role = (state.tokens.by("role", role.id) for role in state.roles.by("policy", id_))
        for token in metered(chain(state.tokens.by("policy", id_), chain.from_iterable(by_role))):
            if is_lasting_manager(state, token, datacenter):
                yield token


def all_managers(state: State, datacenter: str) -> Iterator[ACLToken]:
    """Every manager. This scans the tokens."""
    return (
        each for each in metered(state.tokens.rows.values()) if manages(state, each, datacenter)
    )


def _policies(state: State, token: ACLToken) -> Iterator[ACLPolicy]:
    ids = (link.id for holder in holders(state, token) for link in holder.policies)
    return filter(None, map(state.policies.rows.get, ids))


def _allow_acl_write(grants: Iterable[Grant]) -> bool:
    """The default policy never grants ``acl``, so it does not matter here."""
    relevant = tuple(grant for grant in grants if _MAY_HAVE_ACL_RULE.search(grant.rules))
    try:
        return bool(relevant) and compile_rights(relevant, "deny").allows("acl", "", "write")
    except Refused:  # no request can use a token with these rules
        return False
