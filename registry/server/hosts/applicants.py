"""Turns a new host's application into the command that records it. Sans-IO."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused, Unavailable
from lictor.registry.hosts.admission import key_tag
from lictor.registry.hosts.certificate_names import valid_addresses
from lictor.registry.hosts.identity import key_id
from lictor.registry.hosts.invitation_text import hash_secret
from lictor.registry.hosts.messages import Application, CredentialRequest
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.model.commands.hosts import EnrollHost
from lictor.registry.model.hosts import MAX_NAME, Invitation, invitation_id
from lictor.registry.model.server_tags import HOST_KEY
from lictor.registry.state.commands.catalog import owner_of
from lictor.registry.state.commands.hosts.invitations import check_enrollment, open_invitation
from lictor.registry.state.commands.hosts.lookup import host_named, host_with_key, require_managed
from lictor.registry.state.store import ONLY, State


def chosen_name(invitation: Invitation, application: Application) -> str:
    """The configured name, the invitation's, or the machine's behind the group's prefix."""
    machine = application.hostname.partition(".")[0].lower().removeprefix(invitation.name_prefix)
    return application.name or invitation.name or _shortened(invitation.name_prefix + machine)


def _shortened(name: str) -> str:
    """Generated host names differ at the end, so a hash stands for what is cut off."""
    if len(name) <= MAX_NAME:
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()[:8]
    return name[: MAX_NAME - len(digest)] + digest


def check_repetition(state: State, request: CredentialRequest) -> None:
    """Raise Refused if a recorded key poses as new, unless it completes its enrollment."""
    if request.next_key == request.public_key:
        raise Refused("the new key is the old one")
    host = host_with_key(state, key_id(request.public_key))
    if host is None or request.application is None:
        return
    status = state.host_statuses.rows.get(host.name.lower())
    has_confirmed = status and status.datacenter == host.datacenter and status.generation
    presented = invitation_id(hash_secret(request.application.secret))
    if has_confirmed or presented != host.invitation_id:
        raise Refused(
            f'this key has enrolled as "{host.name}" already; use the same invitation if that was '
            "interrupted, or else remove that host",
            code=ErrorCode.INVITATION_USED,
        )


def with_name_checked(
    state: State, request: CredentialRequest, datacenter: str, members: Sequence[Member]
) -> CredentialRequest:
    """``request``, with what only the applicant's own datacenter knows: is its name in use?

    Raises:
        Unavailable: the name is that of a removed host, which gossip has yet to find failed.
    """
    application = request.application
    assert application is not None
    invitation = state.invitations.rows.get(invitation_id(hash_secret(application.secret)))
    in_use = None
    if invitation is not None and invitation.datacenter == datacenter:
        name = chosen_name(invitation, application).lower()
        present = (each for each in members if each.status is not MemberStatus.LEFT)
        namesakes = [each for each in present if each.name.lower() == name]
        if namesakes and all(_is_applicant(state, each, request) for each in namesakes):
            return replace(request, application=replace(application, name_in_use=False))
        was_host = any(HOST_KEY in each.tags for each in namesakes)
        if was_host and not invitation.used_by and host_named(state, datacenter, name) is None:
            raise Unavailable(f'an earlier agent named "{name}" is still in the gossip pool')
        # Any other invitation would let its holder choose which node of Consul to take.
        replaces_consul = invitation.name.lower() == name and owner_of(state, name) == "consul"
        in_use = (name in state.nodes.rows and not replaces_consul) or bool(namesakes)
    return replace(request, application=replace(application, name_in_use=in_use))


def _is_applicant(state: State, member: Member, request: CredentialRequest) -> bool:
    """Whether ``member`` is the applicant itself, still running after a restore has lost it.

    The servers register every member until they are adopted, so it may have a catalog node.
    Gossip proves no key, so that node must be empty.
    """
    name = member.name.lower()
    node = state.nodes.rows.get(name)
    return (
        require_managed(state).has_forgotten(request.enrolled_at)
        and member.tags.get(HOST_KEY) == key_tag(key_id(request.public_key))
        and (node is None or node.id == member.tags.get("id"))
        and not state.services.count("node", name)
    )


def enrollment(state: State, request: CredentialRequest, *, now: float) -> EnrollHost:
    """The command that admits an applicant, without its tokens.

    Raises:
        Refused: its invitation does not admit it.
        Unavailable: its datacenter has not checked the name.
    """
    application = request.application
    assert application is not None
    secret_hash = hash_secret(application.secret)
    invitation = open_invitation(state, secret_hash, now=now)
    if require_managed(state).signing_key_id not in state.host_secrets.rows[ONLY].root_keys:
        raise Refused("the cluster lacks its CA's key; run `lictor operator rotate agent-ca` first")
    write = EnrollHost(
        datacenter=application.datacenter or invitation.datacenter,
        name=chosen_name(invitation, application),
        key_id=key_id(request.public_key),
        secret_hash=secret_hash,
        server=bool(application.server) or invitation.server,
        name_in_use=bool(application.name_in_use),
        addresses=tuple(valid_addresses(request.addresses)[:1] if invitation.server else ()),
    )
    check_enrollment(state, write, now=now)
    if invitation.server and application.server is False:
        raise Refused("the invitation is for a server, but this agent has server = false")
    if application.name_in_use is None and not invitation.server:  # the first has none to ask
        raise Unavailable(f"no server of {invitation.datacenter} has seen the invitation yet")
    return write
