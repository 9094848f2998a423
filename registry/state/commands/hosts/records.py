"""The life of a host's record after its enrollment: new keys, its status, and its removal."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import Refused
from lictor.registry.model.commands.hosts import (
    ConfirmHostKey,
    RecordAbsences,
    RemoveHost,
    ReplaceHostKey,
    SetHostStatuses,
)
from lictor.registry.model.hosts import Exposure, Host, HostStatus, RemovedKey
from lictor.registry.model.rotation import after_removal
from lictor.registry.state.commands.catalog import remove_node
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Transaction

from . import tokens
from .lookup import host_named, require_managed, require_unused_key


@command(acl=management, growth=None, consul_owns=None, timing=None)
def replace_key(tx: Transaction, write: ReplaceHostKey) -> bool:
    """Admit a second key and create new tokens; return whether that changed anything.

    Raises:
        Refused: the host does not have the old key, or the new one is in use.
    """
    state = tx.state
    host = host_named(state, write.datacenter, write.name)
    if host is not None and host.key_id == write.new_key_id:
        return False
    if host is None or write.key_id not in {host.key_id, *host.key_ids}:
        raise Refused(f'no host "{write.name}" has this key', code=ErrorCode.HOST_REMOVED)
    require_unused_key(state, write.new_key_id)
    accessors, superseded = dict(host.tokens), []
    for new in write.tokens:
        if (old := state.tokens.rows.get(host.tokens.get(new.key, ""))) is not None:
            accessors[new.key] = tokens.create_successor(tx, old, new)
            superseded.append(old.accessor_id)
    # Of an unconfirmed replacement, only the tokens that go with the proven key stay.
    repeats = write.key_id != host.key_id and host.former_tokens
    replaced = replace(
        host,
        key_id=write.new_key_id,
        former_key_id=write.key_id,
        key_root_id=require_managed(state).signing_key_id,
        tokens=accessors,
        former_tokens=host.former_tokens if repeats else tuple(superseded),
    )
    tx.put(state.hosts, replaced)
    tokens.delete_unused(tx, host.accessors)
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None)
def confirm_key(tx: Transaction, write: ConfirmHostKey) -> bool:
    """Drop the host's former key and tokens; return whether it had any."""
    host = host_named(tx.state, write.datacenter, write.name)
    if host is not None and host.key_id == write.key_id:
        tx.put(tx.state.hosts, replace(host, former_key_id="", former_tokens=()))
        tokens.delete_unused(tx, host.former_tokens)
    return tx.has_changed


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def set_statuses(tx: Transaction, write: SetHostStatuses) -> bool:
    """Store the statuses, except those of hosts that have been removed meanwhile."""
    for status in write.statuses:
        if (host := host_named(tx.state, write.datacenter, status.name)) is not None:
            tx.put(tx.state.host_statuses, replace(status, datacenter=host.datacenter))
    return tx.has_changed


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def record_absences(tx: Transaction, write: RecordAbsences) -> bool:
    """Store how long each host has been absent, and keep the rest of its status."""
    table = tx.state.host_statuses
    for name, seconds in write.seconds.items():
        if (host := host_named(tx.state, write.datacenter, name)) is None:
            continue
        status = table.rows.get(name.lower()) or HostStatus(name=name, datacenter=host.datacenter)
        since = status.absent_since or tx.time // NANOSECONDS - seconds
        tx.put(table, replace(status, absent_for=seconds, absent_since=since if seconds else 0))
    return tx.has_changed


@command(acl=management, growth=None, consul_owns=None, timing=None)
def remove(tx: Transaction, write: RemoveHost) -> bool:
    """Delete the host with its tokens; return whether it existed."""
    state = tx.state
    host = host_named(state, write.datacenter, write.name)
    if host is None or (write.key_id and write.key_id not in host.key_ids):
        return False
    tx.delete(state.hosts, host.key)
    delete_local_records(tx, host)
    tokens.delete_unused(tx, host.accessors)
    if not write.key_id:  # an operator's removal; the cleanup of absent hosts names the key
        tx.put(state.host_trust, after_removal(require_managed(state), server=host.server))
    if host.server or not host.invitation_id:
        for key_id in host.key_ids:
            removed = RemovedKey(
                key_id=key_id,
                name=host.name,
                datacenter=host.datacenter,
                server=host.server,
                removed_at=tx.time // NANOSECONDS,
                accessors=host.accessors,
            )
            tx.put(state.removed_keys, removed)
        trust = require_managed(state)  # every host fetches the removed keys
        tx.put(state.host_trust, replace(trust, generation=trust.generation + 1))
    if host.server:
        _record_exposure(tx, host)
    return True


def _record_exposure(tx: Transaction, server: Host) -> None:
    trust = require_managed(tx.state)
    exposure = Exposure(
        server=server.name,
        removed_at_ns=tx.time,
        gossip_key=True,
        agent_roots=tuple(root.key_id for root in trust.roots),
        mesh_roots=tuple(sorted(root.id for root in tx.state.ca_roots.rows.values())),
    )
    tx.put(tx.state.host_trust, replace(trust, exposure=exposure))


def delete_local_records(tx: Transaction, host: Host) -> None:
    """Delete the catalog node and the status of ``host``, if it is of this datacenter."""
    node = tx.state.nodes.rows.get(host.name.lower())
    if node is not None and node.datacenter == host.datacenter:
        remove_node(tx, host.name.lower())
    status = tx.state.host_statuses.rows.get(host.name.lower())
    if status is not None and status.datacenter == host.datacenter:
        tx.delete(tx.state.host_statuses, host.name.lower())
