"""``?expanded`` of a token: the token with every policy and role that it resolves to."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import asdict

from lictor.registry.acl.templated_policies import (
    NODE,
    SERVICE,
    synthetic_policy,
    templated_problem,
)
from lictor.registry.errors import NoToken
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import index_headers
from lictor.registry.model.acl import ACLRole, ACLToken, TemplatedPolicy, Variables
from lictor.registry.model.questions.acl import ReadPolicy, ReadRights, ReadRole, ReadToken

from .responses import ExpandedToken, policy, role, token
from .routes import NOT_FOUND


async def read_expanded(request: Request, question: ReadToken) -> Reply[ExpandedToken]:
    """Read a token, then what it links. A blocking query waits for the token itself to change."""
    server, read, config = request.server, request.read_options, request.config
    check_datacenter(request.query, config.datacenter)
    answer = await server.read(question, mode=read.mode, index=read.index, wait=read.wait)
    found: ACLToken | None = answer.value
    if found is None:
        raise NoToken(NOT_FOUND)
    linked = [(await server.read(ReadRole(link.id), mode=read.mode)).value for link in found.roles]
    roles: list[ACLRole] = [each for each in linked if each is not None]
    holders: list[ACLToken | ACLRole] = [found, *roles]
    ids = dict.fromkeys(link.id for holder in holders for link in holder.policies)
    policies = [(await server.read(ReadPolicy(id_), mode=read.mode)).value for id_ in ids]
    templated = dict.fromkeys(each for holder in holders for each in _templated(holder))
    policies += [synthetic_policy(each) for each in templated if not templated_problem(each)]
    body = ExpandedToken(
        **asdict(token(found)),
        expanded_policies=tuple(policy(each) for each in policies if each is not None),
        expanded_roles=tuple(map(role, roles)),
        agent_acl_default_policy=(await server.read(ReadRights(), mode=read.mode)).value.default,
        agent_acl_down_policy=config.down_policy,
        resolved_by_agent=config.node_name,
    )
    headers = index_headers(
        answer.index,
        known_leader=server.known_leader or read.mode != "stale",
        last_contact=server.last_contact if read.mode == "stale" else 0.0,
    )
    return Reply.of(body, headers=headers)


def _templated(holder: ACLToken | ACLRole) -> Iterator[TemplatedPolicy]:
    """The templated policies of ``holder``, and those that equal its identities."""
    for service in holder.service_identities:
        yield TemplatedPolicy(
            template_name=SERVICE,
            template_variables=Variables(name=service.service_name),
            datacenters=service.datacenters,
        )
    for node in holder.node_identities:
        yield TemplatedPolicy(
            template_name=NODE,
            template_variables=Variables(name=node.node_name),
            datacenters=(node.datacenter,),
        )
    yield from holder.templated_policies
