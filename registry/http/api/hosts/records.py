"""``/v1/lictor/hosts`` and ``/v1/lictor/invitations``: who is admitted, and who may enroll."""

from __future__ import annotations

from typing import Any, Final

from lictor.error_codes import ErrorCode
from lictor.registry.errors import RegistryError
from lictor.registry.http.api.lists import by, records
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Ask, Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    AUDIT_DENIED_SECRET_PATH,
    BLOCKING,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.commands.hosts import DeleteInvitations
from lictor.registry.model.host_api import (
    Adoption,
    AdoptionResult,
    AgentCA,
    HostInfo,
    InvitationInfo,
    InvitationRequest,
    NewInvitation,
)
from lictor.registry.model.hosts import INVITATION_ID, UNMANAGED
from lictor.registry.model.operator.hosts import InviteHost
from lictor.registry.model.questions.cluster import ListHosts, ListInvitations, ReadAgentCA
from lictor.registry.queries.answer import Answer

_CONFLICTS: Final = {ErrorCode.HOSTS_UNMANAGED, ErrorCode.HOST_NAME_TAKEN, ErrorCode.CONFLICT}


def as_conflict(error: RegistryError) -> RegistryError:
    """A 409 for the refusals that no retry overcomes."""
    return StatusError(409, str(error), code=error.code) if error.code in _CONFLICTS else error


route = RouteTable(
    "lictor",
    since="lictor",
    forward="all",
    namespaced=False,
    audit=AUDIT_DENIED,
    in_primary=True,
    reword=as_conflict,
)


@route(
    "GET",
    "/v1/lictor/hosts",
    acl="operator:read",
    reads=BLOCKING,
    listing=records(
        by("Datacenter", "Name"), HostInfo, "Name", "Datacenter", "Server", "Status", "InvitationID"
    ),
)
def list_hosts(request: Request) -> ListHosts:
    """List the hosts of all datacenters.

    Rebuilt servers list those of a restored snapshot, also before the adoption that admits them.
    """
    return ListHosts(request.config.datacenter)


@route("GET", "/v1/lictor/hosts/ca", acl="operator:read", reads=BLOCKING)
def read_agent_ca(_: Request) -> Ask[AgentCA]:
    """Read the agent CA; 404 if the cluster does not manage its hosts."""

    def present(answer: Answer) -> Reply[AgentCA]:
        if answer.value is None:
            return Reply(404, UNMANAGED.encode(), code=ErrorCode.HOSTS_UNMANAGED)
        return Reply.of(answer.value)

    return Ask(ReadAgentCA(), present)


@route("PUT", "/v1/lictor/hosts/adopt", acl="acl:write", local_acl=True, body=Adoption)
def adopt_hosts(request: Request) -> Propose[AdoptionResult]:
    """Let the cluster manage an existing agent CA, and admit hosts that it has certified."""
    request.require("acl", "", "write")
    if request.context.acl_cache is None:
        reason = "hosts can be managed only with ACLs, which protect the agent CA's key"
        raise StatusError(409, reason, code=ErrorCode.ACL_DISABLED)
    from lictor.registry.hosts.adoption import adoption_command  # loads OpenSSL

    def present(refused: Any) -> Reply[AdoptionResult]:
        return Reply.of(AdoptionResult(refused=tuple(refused)))

    now = request.context.runtime.clock.wall()
    command = adoption_command(request.decode(Adoption), now=now, domain=request.config.domain)
    return Propose(command, present)


@route(
    "GET",
    "/v1/lictor/invitations",
    acl="acl:read",
    reads=BLOCKING,
    listing=records(by("ID"), InvitationInfo, "ID", "Datacenter", "Server", "NamePrefix", "UsedBy"),
)
def list_invitations(_: Request) -> ListInvitations:
    """List the invitations, without their secrets."""
    return ListInvitations()


@route("POST", "/v1/lictor/invitations", acl="acl:write", body=InvitationRequest)
async def invite_host(request: Request) -> Reply[NewInvitation]:
    """Make an invitation with which a host, or a group of hosts, can enroll."""
    check_datacenter(request.query, request.config.datacenter)
    wanted = InvitationRequest()
    if request.body:
        wanted = await request.process_body(request.decode, InvitationRequest)
    return Reply.of(await request.server.operate(InviteHost(wanted, request.origin)))


@route(
    "DELETE",
    "/v1/lictor/invitations/{id}",
    acl="acl:write",
    local_acl=True,
    audit=AUDIT_DENIED_SECRET_PATH,
)
def withdraw_invitation(request: Request) -> Propose[bool]:
    """Withdraw an invitation. The hosts that have enrolled with it stay."""
    request.require("acl", "", "write")
    if not INVITATION_ID.fullmatch(request.rest):
        raise bad_request("an invitation's ID has 16 hex digits", code=ErrorCode.INVALID_ID)

    def present(existed: object) -> Reply[bool]:
        if not existed:
            return Reply(404, b"no invitation has this ID", code=ErrorCode.INVITATION_UNKNOWN)
        return Reply.of(value=True)

    return Propose(DeleteInvitations((request.rest,)), present)
