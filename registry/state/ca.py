"""Writes of CA state: roots, signing keys, configuration and serial numbers."""

from __future__ import annotations

import msgspec

from lictor.registry.model.commands import PruneRoot, SetAuthority, TakeSerial
from lictor.registry.model.records import CATrust

from .declarations import command
from .permissions.check import management
from .store import ONLY, Transaction


@command(acl=management, audit=None)
def take_serial(tx: Transaction, command: TakeSerial) -> tuple[str, int, int]:
    """Allocate the next serial number; return (cluster ID, serial, index).

    The first serial is the log index, so that a re-initialized cluster does not reuse one.
    """
    old = tx.state.ca_trust.rows.get(ONLY)
    trust = tx.put(
        tx.state.ca_trust,
        CATrust(
            cluster_id=old.cluster_id if old else command.cluster_id,
            serial=old.serial + 1 if old else tx.index,
            create_index=0,
            modify_index=0,
        ),
    )
    return trust.cluster_id, trust.serial, tx.index


@command(acl=management)
def set_authority(tx: Transaction, command: SetAuthority) -> bool:
    """Change the configuration and optionally the root; return whether the CAS succeeded."""
    state = tx.state
    current = state.ca_config.rows.get(ONLY)
    if (current.modify_index if current else 0) != command.expected:
        return False
    tx.put(state.ca_config, command.config)
    if command.root is None or command.signer is None:
        return True
    for root in list(state.ca_roots.rows.values()):
        if root.active and root.id != command.root.id:
            tx.put(state.ca_roots, msgspec.structs.replace(root, active=False))
    for signer in list(state.ca_signers.rows.values()):
        if not signer.rotated_out_at and signer.root != command.root.id:
            retired = msgspec.structs.replace(signer, private_key="", rotated_out_at=tx.time)
            tx.put(state.ca_signers, retired)
    tx.put(state.ca_roots, command.root)
    tx.put(state.ca_signers, command.signer)
    return True


@command(acl=management)
def prune_root(tx: Transaction, command: PruneRoot) -> bool:
    """Remove a root, unless it is the active one."""
    root = tx.state.ca_roots.rows.get(command.id)
    if root is None or root.active:
        return False
    tx.delete(tx.state.ca_roots, command.id)
    tx.delete(tx.state.ca_signers, command.id)
    return True
