"""Applies tokens, policies and roles replicated from the primary datacenter.

Nothing is validated: the primary did that, and linked records may arrive later.
"""

from __future__ import annotations

from typing import Any

from lictor.registry.model.commands.federation import CopyPolicies, CopyRoles, CopyTokens
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Transaction
from lictor.registry.state.table import Table


@command(acl=management, growth=None, consul_owns=consul_owned.FEDERATED, timing=None)
def copy_policies(tx: Transaction, command: CopyPolicies) -> bool:
    """Write and delete replicated policies; return whether anything changed."""
    return _copy(tx, tx.state.policies, command)


@command(acl=management, growth=None, consul_owns=consul_owned.FEDERATED, timing=None)
def copy_roles(tx: Transaction, command: CopyRoles) -> bool:
    """Write and delete replicated roles; return whether anything changed."""
    return _copy(tx, tx.state.roles, command)


@command(acl=management, growth=None, consul_owns=consul_owned.FEDERATED, timing=None)
def copy_tokens(tx: Transaction, command: CopyTokens) -> bool:
    """Write and delete replicated tokens; return whether anything changed."""
    return _copy(tx, tx.state.tokens, command)


def _copy(
    tx: Transaction, table: Table[Any], command: CopyPolicies | CopyRoles | CopyTokens
) -> bool:
    for key in command.gone:
        tx.delete(table, key)
    for record in command.written:
        tx.put(table, record)
    return tx.has_changed
