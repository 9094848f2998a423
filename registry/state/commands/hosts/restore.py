"""What a snapshot restore does with the records of hosts. It never changes who is admitted.

A cluster that manages its hosts keeps its own records. In any other cluster the snapshot's are
dormant, since they might lock out its servers. Its adoption, which names those, revives them.
``rebuild.py`` handles the other order.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import Refused
from lictor.registry.model.acl import ACLToken, Link
from lictor.registry.model.commands.hosts import AdoptHosts
from lictor.registry.model.hosts import (
    DORMANT,
    REPLICATION_POLICY,
    Host,
    HostSecrets,
    HostTrust,
    Rotation,
)
from lictor.registry.state.store import ONLY, State, Transaction

from . import tokens
from .lookup import trust_of

GENERATION_GAP: Final = 10_000
"""Running hosts may have generations from after the snapshot, and ignore a lower one."""

_KEPT: Final = (
    "hosts",
    "host_statuses",
    "removed_keys",
    "invitations",
    "host_trust",
    "host_secrets",
)


def keep_membership(state: State, restored: State) -> None:
    """Change ``restored``, which is about to replace ``state``."""
    restored.cursors.delete("hosts", index=restored.index)  # a secondary copies them anew
    if trust_of(state) is not None:
        if "hosts" not in state.cursors.rows:  # otherwise replication corrects the tokens
            _keep_tokens(state, restored)
        for name in _KEPT:
            setattr(restored, name, getattr(state, name))
    else:
        make_dormant(restored)


def make_dormant(restored: State) -> None:
    """Suspend the snapshot's records of hosts, if it has any."""
    if (saved := trust_of(restored)) is not None:
        restored.host_trust.delete(ONLY, index=restored.index)
        restored.host_trust.put(replace(saved, is_dormant=True), index=restored.index)


def _keep_tokens(state: State, restored: State) -> None:
    """The tokens of present and former hosts stay as they are now, or stay deleted."""
    accessors = {*state.hosts.entries("token"), *restored.hosts.entries("token")}
    accessors.update(*(removed.accessors for removed in state.removed_keys.rows.values()))
    for accessor in sorted(map(str, accessors)):
        if (token := state.tokens.rows.get(accessor)) is not None:
            restored.tokens.put(relinked(token, state, restored), index=restored.index)
        else:
            restored.tokens.delete(accessor, index=restored.index)


def relinked(token: ACLToken, state: State, restored: State) -> ACLToken:
    """The snapshot may lack the policy of replication tokens, or have it under another ID."""
    own = next(iter(state.policies.by("name", REPLICATION_POLICY)), None)
    if own is None or all(link.id != own.id for link in token.policies):
        return token
    saved = next(iter(restored.policies.by("name", REPLICATION_POLICY)), own)
    restored.policies.put(saved, index=restored.index)
    links = (Link(id=saved.id) if link.id == own.id else link for link in token.policies)
    return replace(token, policies=tuple(links))


def revive(tx: Transaction, write: AdoptHosts, live: State) -> tuple[HostTrust, HostSecrets]:
    """End the dormancy, and make room for the adopted hosts. Return the agent CA to store.

    With another CA than the snapshot's, a rotation to it begins. ``live`` has the running servers.

    Raises:
        Refused: the servers run with a CA or a key that the snapshot's cluster had given up.
    """
    state = tx.state
    saved, secrets = state.host_trust.rows[DORMANT], state.host_secrets.rows[ONLY]
    tx.delete(state.host_trust, DORMANT)
    saved = replace(saved, is_dormant=False, generation=saved.generation + GENERATION_GAP)
    signing = write.trust.signing_key_id
    is_same_ca = any(root.key_id == signing for root in saved.roots)
    if not is_same_ca and signing in saved.adopted_key_ids:
        raise _given_up("this agent CA was retired")
    for host in write.hosts:
        is_running = _is_running_server(live, host)
        if is_running and host.key_id in state.removed_keys.rows:
            raise _given_up(f'the server "{host.name}" was removed')
        if is_running or host.invitation_id or not is_same_ca:
            _drop_namesake(tx, host)
    if is_same_ca:
        return saved, secrets
    if signing not in write.secrets.root_keys:
        raise Refused(
            "the restored hosts have another agent CA; changing to this one needs its key",
            code=ErrorCode.CONFLICT,
        )
    now = tx.time // NANOSECONDS
    trust = replace(
        write.trust,
        generation=saved.generation,
        roots=(*saved.roots, *write.trust.roots),
        cross_signed=saved.cross_signed,
        adopted_key_ids=saved.adopted_key_ids,
        lost_periods=saved.lost_periods,
        restored_key_id=saved.signing_key_id,
        rotation=Rotation(
            secret="agent-ca",  # noqa: S106 - its name
            step="use",
            generation=saved.generation,
            started_at=now,
        ),
    )
    return trust, HostSecrets(root_keys=secrets.root_keys | write.secrets.root_keys)


def _is_running_server(state: State, host: Host) -> bool:
    """The leader keeps the servers in the catalog, as instances of ``consul``."""
    node = state.nodes.rows.get(name := host.name.lower())
    is_here = node is not None and node.datacenter == host.datacenter
    return host.server and is_here and (name, "consul") in state.services.rows


def _drop_namesake(tx: Transaction, host: Host) -> None:
    old = tx.state.hosts.rows.get(host.key)
    if old is not None and old.key_id != host.key_id:
        tx.delete(tx.state.hosts, host.key)
        tokens.delete_unused(tx, (each for each in old.accessors if each not in host.accessors))


def _given_up(what: str) -> Refused:
    return Refused(
        f"{what} before the restored snapshot was saved; start the servers from a new "
        "`lictor init`, and restore the snapshot there",
        code=ErrorCode.CONFLICT,
    )
