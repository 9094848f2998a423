"""Writes of CA state: roots, signing keys, configuration and serial numbers."""

from __future__ import annotations

import msgspec

from lictor.registry.model.commands.ca import (
    InstallIntermediate,
    PruneRoot,
    SetAuthority,
    SetTrustDomains,
    TakeSerial,
    TrustRoots,
)
from lictor.registry.model.records import CARoot, CASigner, CATrust
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY, State, Transaction


def active_signer(state: State) -> tuple[CARoot, CASigner] | None:
    """The active root with its signer; ``None`` if leaves cannot be signed."""
    for root in state.ca_roots.rows.values():
        if root.active:
            signer = state.ca_signers.rows.get(root.id)
            return (root, signer) if signer and (signer.private_key or signer.provider) else None
    return None


def has_own_ca(state: State) -> bool:
    """Whether the datacenter signs under a root whose key it has, itself or in its Vault."""
    active = active_signer(state)
    return active is not None and not active[1].intermediate


def has_intermediate(state: State) -> bool:
    """Whether the datacenter signs under a root whose key is in another datacenter."""
    signers = state.ca_signers.rows.values()
    return any(signer.intermediate and not signer.rotated_out_at for signer in signers)


def is_joining(state: State) -> bool:
    """Whether the datacenter is taking the trust domain of its primary."""
    return any(domains.joining for domains in state.ca_domains.rows.values())


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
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


@command(acl=management, growth=None, consul_owns=consul_owned.CA, timing=None)
def set_authority(tx: Transaction, command: SetAuthority) -> bool:
    """Change the configuration and optionally the root; return whether the CAS succeeded."""
    state = tx.state
    current = state.ca_config.rows.get(ONLY)
    if (current.modify_index if current else 0) != command.expected:
        return False
    tx.put(state.ca_config, command.config)
    if command.root is None or command.signer is None:
        return True
    inherited = next((it.connection_epoch for it in state.ca_roots.rows.values() if it.active), 0)
    epoch = command.root.connection_epoch or inherited
    for root in list(state.ca_roots.rows.values()):
        if root.active and root.id != command.root.id:
            tx.put(state.ca_roots, msgspec.structs.replace(root, active=False))
    for signer in list(state.ca_signers.rows.values()):
        if not signer.rotated_out_at and signer.root != command.root.id:
            retired = msgspec.structs.replace(signer, private_key="", rotated_out_at=tx.time)
            tx.put(state.ca_signers, retired)
    tx.put(state.ca_roots, msgspec.structs.replace(command.root, connection_epoch=epoch))
    tx.put(state.ca_signers, command.signer)
    return True


@command(acl=management, growth=None, consul_owns=consul_owned.CA, timing=None)
def trust_roots(tx: Transaction, command: TrustRoots) -> None:
    """Add the roots that are not known yet, inactive."""
    for root in command.roots:
        if root.id not in tx.state.ca_roots.rows:
            tx.put(tx.state.ca_roots, msgspec.structs.replace(root, active=False))
            signer = CASigner(
                root=root.id,
                private_key="",
                rotated_out_at=tx.time,
                create_index=0,
                modify_index=0,
                is_copy=True,
            )
            tx.put(tx.state.ca_signers, signer)


@command(acl=management, growth=None, consul_owns=consul_owned.CA, timing=None)
def install_intermediate(tx: Transaction, command: InstallIntermediate) -> bool:
    """Activate the primary's root and take its trust domain; return whether the CAS succeeded."""
    active = active_signer(tx.state)
    change = SetAuthority(command.config, command.expected, command.root, command.signer)
    if (active[0].id if active else "") != command.replaces or not set_authority(tx, change):
        return False
    trust_roots(tx, TrustRoots(command.trusted))
    old = tx.state.ca_trust.rows.get(ONLY)
    trust = CATrust(
        cluster_id=command.root.external_trust_domain,
        serial=old.serial if old else tx.index,
        create_index=0,
        modify_index=0,
    )
    tx.put(tx.state.ca_trust, trust)
    return True


@command(acl=management, growth=None, consul_owns=consul_owned.CA, timing=None)
def set_trust_domains(tx: Transaction, command: SetTrustDomains) -> None:
    """Write the record, with the time."""
    tx.put(tx.state.ca_domains, msgspec.structs.replace(command.domains, written_at=tx.time))


@command(acl=management, growth=None, consul_owns=consul_owned.CA, timing=None)
def prune_root(tx: Transaction, command: PruneRoot) -> bool:
    """Remove a root, unless it is the active one."""
    root = tx.state.ca_roots.rows.get(command.id)
    if root is None or root.active:
        return False
    tx.delete(tx.state.ca_roots, command.id)
    tx.delete(tx.state.ca_signers, command.id)
    return True
