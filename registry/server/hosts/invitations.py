"""The operator request that makes an invitation. Only a server knows the addresses for it."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.connect.records import recast
from lictor.error_codes import ErrorCode
from lictor.registry.backend.membership import MembershipView
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.hosts.invitation_rules import MAX_ADDRESSES, new_invitation
from lictor.registry.hosts.invitation_text import InvitationText, encode, hash_secret
from lictor.registry.model.commands.hosts import SetInvitation
from lictor.registry.model.host_api import NewInvitation
from lictor.registry.model.hosts import Invitation
from lictor.registry.model.operator.hosts import InviteHost
from lictor.registry.server.operations.declarations import Sender, operation
from lictor.registry.server.server import Server
from lictor.registry.state.commands.hosts.lookup import require_managed
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY
from lictor.runtime.interfaces import Runtime

SECRET_BYTES: Final = 16


class InvitationEndpoint:
    """Makes invitations for any datacenter. The primary stores them."""

    def __init__(self, server: Server, runtime: Runtime, membership: MembershipView) -> None:
        self._server = server
        self._runtime = runtime
        self._membership = membership

    @operation(acl=management, at="leader")
    async def invite(self, request: InviteHost, sender: Sender) -> NewInvitation:
        """Store an invitation, and return its secret."""
        await self._server.confirm()
        place = self._server.leader.federation_status()
        own, primary = place.datacenter, place.primary_datacenter
        wanted = replace(request.wanted, datacenter=request.wanted.datacenter.lower() or own)
        secret = self._runtime.secure_rng.randbytes(SECRET_BYTES).hex()
        invitation = new_invitation(wanted, hash_secret(secret), now=self._runtime.clock.wall())
        root_keys = self._root_keys()
        self._check_datacenter(invitation, running={own, primary})
        addresses = wanted.addresses or self._addresses(invitation, own, primary)
        writer = self._server if sender.secret is None else self._server.with_token(sender.secret)
        await writer.write(SetInvitation(invitation), request.origin)
        text = InvitationText(
            id=invitation.id, secret=secret, servers=addresses, root_keys=root_keys
        )
        return recast(invitation, NewInvitation, hosts=0, secret=encode(text))

    def _root_keys(self) -> tuple[bytes, ...]:
        state = self._server.machine.state
        trust = require_managed(state)
        if trust.signing_key_id not in state.host_secrets.rows[ONLY].root_keys:
            raise Refused(
                "the servers do not have the agent CA's key; run `lictor operator rotate agent-ca`",
                code=ErrorCode.CONFLICT,
            )
        from lictor.registry.hosts import agent_ca  # loads OpenSSL

        return tuple(agent_ca.inspect(root.certificate).public_key for root in trust.roots)

    def _check_datacenter(self, invitation: Invitation, *, running: set[str]) -> None:
        """A typo must not found a datacenter, nor new servers a second cluster in an old one."""
        name, expected = invitation.datacenter, invitation.bootstrap_expect
        servers = self._server.machine.state.hosts.count("server", name)
        if expected and (name in running or servers >= expected):
            raise InvalidRequest(f"{name} has its servers; BootstrapExpect is for a new datacenter")
        if not expected and not servers and name not in running:
            raise InvalidRequest(
                f'there is no datacenter "{name}"; to start it, invite its servers with -server '
                "and -bootstrap-expect"
            )

    def _addresses(self, invitation: Invitation, own: str, primary: str) -> tuple[str, ...]:
        asked = primary if invitation.bootstrap_expect else invitation.datacenter
        is_local = invitation.datacenter == own
        servers = self._membership.servers() if is_local else self._membership.wan_servers(asked)
        if not servers:
            raise Refused(
                f"no server of {asked} is known to be alive", code=ErrorCode.DATACENTER_UNREACHABLE
            )
        return tuple(sorted(server.rpc_address for server in servers)[:MAX_ADDRESSES])
