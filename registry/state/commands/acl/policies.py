"""Writes of ACL policies and roles."""

from __future__ import annotations

import re
from typing import Final

from lictor import phrases
from lictor.registry.errors import Refused
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.commands.acl import DeletePolicy, DeleteRole, SetPolicy, SetRole
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.quota import growth
from lictor.registry.state.store import Transaction

from .links import linked_role

_POLICY_NAME: Final = re.compile(r"[A-Za-z0-9\-_]{1,128}")
_SLASHED_POLICY_NAME: Final = re.compile(r"(?=.{1,128}\Z)[A-Za-z0-9\-_]+/[A-Za-z0-9\-_]*")
_ROLE_NAME: Final = re.compile(r"[A-Za-z0-9\-_]{1,256}")


@command(
    acl=management, growth=growth.of_policy, consul_owns=consul_owned.ACLS, timing="policy-set"
)
def set_policy(tx: Transaction, command: SetPolicy) -> str:
    """Write the policy and return its ID.

    Raises:
        Refused: its name is invalid or taken, its rules are invalid, the policy to update does not
        exist, or the change would restrict global-management.
    """
    policy, policies = command.policy, tx.state.policies
    pattern = _SLASHED_POLICY_NAME if command.allows_slash else _POLICY_NAME
    _check_name("policy", policy.name, pattern)
    old = policies.rows.get(policy.id)
    if command.exists and old is None:
        raise Refused(f"there is no policy {policy.id} to update")
    if any(other.id != policy.id for other in policies.by("name", policy.name.lower())):
        raise Refused(phrases.NAME_TAKEN.format(kind="Policy", name=policy.name))
    if policy.id == MANAGEMENT_ID and old is not None:
        message = "the policy global-management is built in, so its {} cannot change"
        if policy.datacenters:
            raise Refused(message.format("Datacenters"))
        if policy.rules != old.rules:
            raise Refused(message.format("Rules"))
    if command.problem:
        raise Refused(command.problem)
    return tx.put(policies, policy, anew=True).id


def _check_name(what: str, name: str, pattern: re.Pattern[str]) -> None:
    if not name:
        raise Refused(f"the {what} needs a Name")
    if not pattern.fullmatch(name):
        raise Refused(
            f'invalid Name "{name}" for a {what}: it is too long, or has more than letters, '
            "digits, '-' and '_'"
        )


@command(acl=management, growth=None, consul_owns=consul_owned.ACLS, timing="policy-delete")
def delete_policy(tx: Transaction, command: DeletePolicy) -> bool:
    """Delete the policy; linked tokens and roles lose its permissions.

    Raises:
        Refused: it is global-management.
    """
    if command.id == MANAGEMENT_ID:
        raise Refused("the policy global-management is built in, and cannot be deleted")
    tx.delete(tx.state.policies, command.id)
    return True


@command(acl=management, growth=growth.of_role, consul_owns=consul_owned.ACLS, timing="acl-other")
def set_role(tx: Transaction, command: SetRole) -> str:
    """Write the role and return its ID.

    Raises:
        Refused: its name is invalid or taken, or a link or the role to update does not exist.
    """
    role, roles = command.role, tx.state.roles
    _check_name("role", role.name, _ROLE_NAME)
    if command.exists and role.id not in roles.rows:
        raise Refused(f"there is no role {role.id} to update")
    if any(other.id != role.id for other in roles.by("name", role.name.lower())):
        raise Refused(phrases.NAME_TAKEN.format(kind="Role", name=role.name))
    role = linked_role(tx.state, role, keeps_order=command.keeps_order)
    return tx.put(roles, role, anew=True).id


@command(acl=management, growth=None, consul_owns=consul_owned.ACLS, timing="acl-other")
def delete_role(tx: Transaction, command: DeleteRole) -> bool:
    """Delete the role; linked tokens lose its permissions."""
    tx.delete(tx.state.roles, command.id)
    return True
