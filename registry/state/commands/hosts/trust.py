"""Writes of the agent CA, and the adoption of hosts whose certificates were issued elsewhere."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import Refused
from lictor.registry.model.commands.hosts import AdoptHosts, SetHostTrust
from lictor.registry.model.hosts import DORMANT, Host, HostSecrets, HostTrust
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY, State, Transaction

from .lookup import host_with_key, require_managed, trust_of
from .restore import revive


@command(acl=management, growth=None, consul_owns=consul_owned.ACLS, timing=None)
def adopt(tx: Transaction, write: AdoptHosts) -> list[str]:
    """Start to manage hosts, or add some. Return the names of those that were not admitted.

    Raises:
        Refused: the cluster has another agent CA.
    """
    return adopt_into(tx, write, tx.state)


def adopt_into(tx: Transaction, write: AdoptHosts, live: State) -> list[str]:
    """:func:`adopt`, also in a restored state that has yet to replace ``live``."""
    state = tx.state
    if (trust := trust_of(state)) is None:
        _begin(tx, write, live)
    elif trust.signing_key_id != write.trust.signing_key_id:
        raise Refused(
            "the cluster has another agent CA than this one; add hosts with `lictor host invite`",
            code=ErrorCode.CONFLICT,
        )
    removed = [each for each in write.removed if _is_new_key(state, each.key_id)]
    for each in removed:
        tx.put(state.removed_keys, each)
    if removed and trust is not None:
        tx.put(state.host_trust, replace(trust, generation=trust.generation + 1))
    hosts = (replace(host, key_root_id=write.trust.signing_key_id) for host in write.hosts)
    return [host.name for host in hosts if not _admit(tx, host)]


def _begin(tx: Transaction, write: AdoptHosts, live: State) -> None:
    is_restored = DORMANT in tx.state.host_trust.rows
    trust, secrets = revive(tx, write, live) if is_restored else (write.trust, write.secrets)
    adopted = sorted({*trust.adopted_key_ids, write.trust.signing_key_id})
    _store(tx, replace(trust, adopted_key_ids=tuple(adopted)), secrets)


def _admit(tx: Transaction, host: Host) -> bool:
    existing = tx.state.hosts.rows.get(host.key)
    if existing is not None and existing.key_id == host.key_id:
        # an old copy of the folder names tokens that have been deleted since
        valid = {kind: id_ for kind, id_ in host.tokens.items() if id_ in tx.state.tokens.rows}
        addresses = host.addresses or existing.addresses
        tx.put(
            tx.state.hosts, replace(existing, tokens=existing.tokens | valid, addresses=addresses)
        )
        return True
    if existing is not None and (existing.key_id or not host.key_id):
        return not host.key_id or host.key_id in existing.key_ids
    if not _is_new_key(tx.state, host.key_id):
        return False
    tx.put(tx.state.hosts, replace(host, enrolled_at=host.enrolled_at or tx.time // NANOSECONDS))
    return True


def _is_new_key(state: State, key_id: str) -> bool:
    return key_id not in state.removed_keys.rows and host_with_key(state, key_id) is None


@command(acl=management, growth=None, consul_owns=None, timing=None)
def set_trust(tx: Transaction, write: SetHostTrust) -> bool:
    """Replace the trust and its secrets; return ``False`` if they have changed since."""
    state = tx.state
    if require_managed(state).modify_index != write.index:
        return False
    _store(tx, write.trust, write.secrets or state.host_secrets.rows[ONLY])
    for key_id in state.removed_keys.ranked_below(write.forget_removed_before):
        tx.delete(state.removed_keys, key_id)
    return True


def _store(tx: Transaction, trust: HostTrust, secrets: HostSecrets) -> None:
    tx.put(tx.state.host_trust, trust, anew=True)  # its index also guards the secrets
    tx.put(tx.state.host_secrets, secrets)
