"""The commands with which a secondary datacenter joins the primary.

The secondary has validated the result for the records at ``base``, so each command is refused if
they have changed since. Each returns its index, which is the base of the next.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from lictor.registry.errors import Refused
from lictor.registry.model.acl import ACLRole, ACLToken, Link, ServiceIdentity, secret_digest
from lictor.registry.model.commands.federation import ImportRecords, PrepareACLs
from lictor.registry.model.replication import Stream
from lictor.registry.state import consul_owned
from lictor.registry.state.commands.mesh.route_age import put_as_youngest
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Table

from .replicated_changes import weight_of
from .replication import was_written_here, write_changes


def _require_unchanged(state: State, streams: Iterable[Stream], base: int, where: str) -> None:
    is_current = state.restored_at <= base <= state.index
    if not is_current or any(was_written_here(state, stream, base) for stream in streams):
        raise Refused(f"the records of the {where} were changed meanwhile")


@command(
    acl=management,
    growth=None,
    consul_owns=consul_owned.FEDERATED,
    timing=None,
    weight=lambda state, command: weight_of(state, command.changes),
)
def import_records(tx: Transaction, command: ImportRecords) -> int:
    """Write a joining datacenter's records in the primary.

    Raises:
        Refused: the records have changed, or a token would collide with a local one.
    """
    state, changes = tx.state, command.changes
    streams: list[Stream] = ["mesh"] if changes.intentions or changes.config_entries else []
    if changes.policies or changes.roles or changes.tokens:
        streams += ["acl", "tokens"] if changes.tokens else ["acl"]
    _require_unchanged(state, streams, command.base, "primary")
    for token in changes.tokens:
        holders = state.tokens.by("secret", secret_digest(token.secret_id))
        if any(it and it.local for it in (state.tokens.rows.get(token.accessor_id), *holders)):
            raise Refused(f"the primary has a local token with an ID of token {token.accessor_id}")
    for stream in streams:
        write_changes(tx, stream, changes, put_as_youngest)
    return tx.index


@command(
    acl=management,
    growth=None,
    consul_owns=consul_owned.FEDERATED,
    timing=None,
    weight=lambda state, _: len(state.tokens.rows) + len(state.roles.rows),
)
def prepare_acls(tx: Transaction, command: PrepareACLs) -> int:
    """Give policies and roles their IDs and names in the primary, and make tokens local.

    No token's permissions in this datacenter change.

    Raises:
        Refused: the records have changed.
    """
    state = tx.state
    _require_unchanged(state, ("acl", "tokens"), command.base, "secondary")
    names = {
        "policy": _move(tx, state.policies, command.policies),
        "role": _move(tx, state.roles, command.roles),
    }
    for rule in list(state.binding_rules.rows.values()):
        if name := names.get(rule.bind_type, {}).get(rule.bind_name.lower()):
            tx.put(state.binding_rules, replace(rule, bind_name=name))
    for role in list(state.roles.rows.values()):
        tx.put(state.roles, relinked(role, command.policies, {}))
    to_localize = set(command.local_tokens)
    for token in list(state.tokens.rows.values()):
        new = relinked(token, command.policies, command.roles)
        if token.accessor_id in to_localize:
            new = _local(new, command.datacenter)
        tx.put(state.tokens, new)
    return tx.index


def _move(tx: Transaction, table: Table[Any], targets: Mapping[str, Link]) -> dict[str, str]:
    """Give records other IDs or names; return the new names by the lower-cased old ones."""
    names = {}
    for id_, target in targets.items():
        if (old := table.rows.get(id_)) is not None:
            if target.id != id_:
                tx.delete(table, id_)
            tx.put(table, replace(old, id=target.id, name=target.name))
            names[old.name.lower()] = target.name
    return names


def relinked[HolderT: (ACLToken, ACLRole)](
    holder: HolderT, policies: Mapping[str, Link], roles: Mapping[str, Link]
) -> HolderT:
    """``holder`` with its links to the IDs that the old ones map to."""

    def moved(links: Iterable[Link], targets: Mapping[str, Link]) -> tuple[Link, ...]:
        return tuple(Link(id=targets[it.id].id) if it.id in targets else it for it in links)

    changes = {"policies": moved(holder.policies, policies)}
    if isinstance(holder, ACLToken):
        changes["roles"] = moved(holder.roles, roles)
    return replace(holder, **changes)


def _local(token: ACLToken, datacenter: str) -> ACLToken:
    """``token`` as a local one, whose service identities cannot name datacenters."""
    identities = tuple(
        ServiceIdentity(service_name=it.service_name)
        for it in token.service_identities
        if not it.datacenters or datacenter in it.datacenters
    )
    return replace(token, local=True, service_identities=identities)
