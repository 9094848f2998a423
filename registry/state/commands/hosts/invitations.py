"""Invitations, and the enrollment that uses one."""

from __future__ import annotations

from hmac import compare_digest

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import Refused
from lictor.registry.model.commands.hosts import DeleteInvitations, EnrollHost, SetInvitation
from lictor.registry.model.hosts import Host, Invitation, invitation_id, name_problem
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction

from . import tokens
from .lookup import host_named, require_managed, require_unused_key


@command(acl=management, growth=growth.of_invitation, consul_owns=None, timing=None)
def set_invitation(tx: Transaction, write: SetInvitation) -> bool:
    """Store a new invitation. Raises Refused if it names an existing host."""
    state, invitation = tx.state, write.invitation
    require_managed(state)
    if invitation.id in state.invitations.rows:  # a repetition must not make it unused
        return False
    if host_named(state, invitation.datacenter, invitation.name) is not None:
        raise _name_taken(invitation.name, invitation.datacenter)
    tx.put(state.invitations, invitation)
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None)
def delete_invitations(tx: Transaction, write: DeleteInvitations) -> bool:
    """Delete the invitations; return whether any existed. Their hosts stay."""
    for id_ in write.ids:
        tx.delete(tx.state.invitations, id_)
    return tx.has_changed


@command(acl=management, growth=growth.of_enrollment, consul_owns=None, timing=None)
def enroll(tx: Transaction, write: EnrollHost) -> bool:
    """Record the host and create its tokens; return whether it is new. Raises Refused."""
    state, now = tx.state, tx.time // NANOSECONDS
    invitation = check_enrollment(state, write, now=now)
    if invitation is None:
        return False
    host = Host(
        name=write.name,
        datacenter=invitation.datacenter,
        server=invitation.server,
        key_id=write.key_id,
        key_root_id=require_managed(state).signing_key_id,
        invitation_id=invitation.id,
        remove_after=invitation.remove_after,
        enrolled_at=now,
        addresses=write.addresses,
    )
    accessors: dict[str, str] = {
        new.key: tokens.create(tx, host, new)
        for new in write.tokens
        if host.server or new.kind != "replication"
    }
    tx.put(state.hosts, replace(host, tokens=accessors))
    if not invitation.name_prefix:
        tx.put(state.invitations, replace(invitation, used_by=host.name))
    return True


def check_enrollment(state: State, write: EnrollHost, *, now: float) -> Invitation | None:
    """The invitation that admits the host; ``None`` if it has enrolled already with this key.

    Call it before proposing too, so that a peer without an invitation adds nothing to the log.

    Raises:
        Refused: the invitation is not valid, or not for this host.
    """
    require_managed(state)
    existing = host_named(state, write.datacenter, write.name)
    if existing is not None and write.key_id in existing.key_ids:
        return None
    invitation = open_invitation(state, write.secret_hash, now=now)
    if problem := _mismatch(invitation, write):
        raise Refused(problem, code=ErrorCode.INVITATION_MISMATCH)
    require_unused_key(state, write.key_id)
    if existing is not None or write.name_in_use:
        raise _name_taken(write.name, write.datacenter)
    if state.hosts.count("invitation", invitation.id) >= invitation.max_hosts:
        raise Refused(
            f"the invitation's group has reached its limit of {invitation.max_hosts}; remove "
            "hosts that are gone, or make an invitation with a higher -max-hosts",
            code=ErrorCode.INVITATION_USED,
        )
    return invitation


def open_invitation(state: State, secret_hash: str, *, now: float) -> Invitation:
    """The invitation with this secret. Raises Refused if it is unknown, used or expired."""
    invitation = state.invitations.rows.get(invitation_id(secret_hash))
    if invitation is None or not compare_digest(
        invitation.secret_hash.encode(), secret_hash.encode()
    ):
        raise Refused(
            "the cluster does not know this invitation: it was withdrawn, or expired long ago",
            code=ErrorCode.INVITATION_UNKNOWN,
        )
    if invitation.used_by:
        raise Refused(
            f'the invitation was for one host, and "{invitation.used_by}" has used it',
            code=ErrorCode.INVITATION_USED,
        )
    if now >= invitation.expires_at:
        raise Refused("the invitation has expired", code=ErrorCode.INVITATION_EXPIRED)
    return invitation


def _mismatch(invitation: Invitation, write: EnrollHost) -> str:
    if write.server and not invitation.server:
        return "the invitation is for a client agent; a server needs one made with -server"
    if write.datacenter.lower() != invitation.datacenter.lower():
        return f"the invitation is for the datacenter {invitation.datacenter}"
    if invitation.name and write.name != invitation.name:
        return f'the invitation is for the name "{invitation.name}"; set it with -node'
    if not write.name.startswith(invitation.name_prefix):
        return (
            f'the invitation is for names that begin with "{invitation.name_prefix}"; '
            "set one with -node"
        )
    return name_problem(write.name)


def _name_taken(name: str, datacenter: str) -> Refused:
    return Refused(
        f'{datacenter} already has a host or a node named "{name}"; choose another name, or '
        "remove that one first",
        code=ErrorCode.HOST_NAME_TAKEN,
    )
