"""Policies and roles: ``/v1/acl/policy`` and ``/v1/acl/role``."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final
from urllib.parse import unquote

from lictor.registry.acl.authorizer import READ_ONLY
from lictor.registry.acl.policy import rules_problem
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.errors import Refused
from lictor.registry.http.api.lists import caseless, records
from lictor.registry.http.routing.acl_precedence import run_deferred_check
from lictor.registry.http.routing.errors import bad_request, checked_uuid
from lictor.registry.http.routing.outcomes import Ask, Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING
from lictor.registry.model.acl import ACLPolicy, ACLRole
from lictor.registry.model.commands.acl import DeletePolicy, DeleteRole, SetPolicy, SetRole
from lictor.registry.model.questions.acl import ListPolicies, ListRoles, ReadPolicy, ReadRole
from lictor.runtime.interfaces import uuid4

from .bodies import (
    PolicyBody,
    RoleBody,
    links,
    node_identities,
    service_identities,
    templated_policies,
)
from .responses import GRANT_SELECTORS, Policy, PolicyListEntry, Role, listed_policy, policy, role
from .routes import deleted, one, one_or_none, read_list, route, written

NO_POLICY_ID = "the path must end in a policy's ID"
NO_ROLE_ID = "the path must end in a role's ID"


_POLICIES: Final = records(
    caseless("Name"), PolicyListEntry, "ID", "Name", "Description", "Datacenters"
)


@route("GET", "/v1/acl/policies", acl="acl:read", reads=BLOCKING, listing=_POLICIES)
def list_policies(_: Request) -> Ask[list[PolicyListEntry]]:
    """List policies, without their rules."""
    return read_list(ListPolicies(), listed_policy)


@route("PUT", "/v1/acl/policy", acl="acl:write", body=PolicyBody)
def create_policy(request: Request) -> Awaitable[Reply[Policy]]:
    """Create a policy."""
    return _write_policy(request, request.decode(PolicyBody), "")


@route("GET", "/v1/acl/policy/{id}", acl="acl:read", reads=BLOCKING)
def read_policy(request: Request) -> Ask[Policy]:
    """Read a policy."""
    id_ = request.required(NO_POLICY_ID)
    return _one_policy(ReadPolicy(checked_uuid(id_, "policy")))


@route("PUT", "/v1/acl/policy/{id}", acl="acl:write", body=PolicyBody)
def change_policy(request: Request) -> Awaitable[Reply[Policy]]:
    """Update a policy."""
    return _write_policy(request, request.decode(PolicyBody), request.rest)


@route("DELETE", "/v1/acl/policy/{id}", acl="acl:write")
async def delete_policy(request: Request) -> Propose[bool]:
    """Delete a policy; an unknown ID is a 404."""
    command = policy_deletion(request.required(NO_POLICY_ID))
    return await deleted(request, command, ReadPolicy(command.id), "policy")


def policy_deletion(given_id: str) -> DeletePolicy:
    """The command that deletes a policy."""
    id_ = checked_uuid(given_id, "policy")
    if id_ == READ_ONLY.id:
        raise Refused(f"the policy {READ_ONLY.name} is built in, and cannot be deleted")
    return DeletePolicy(id_)


@route("GET", "/v1/acl/policy/name/{name}", acl="acl:read", reads=BLOCKING)
def read_named_policy(request: Request) -> Ask[Policy]:
    """Read a policy by name."""
    name = request.required("the path must end in a policy's name")
    return _one_policy(ReadPolicy(name=unquote(name)))  # Go's client escapes it twice


def _one_policy(question: ReadPolicy) -> Ask[Policy]:
    return one(question, policy, status=404, subject="Requested policy")


async def _write_policy(request: Request, body: PolicyBody, id_: str) -> Reply[Policy]:
    _check_policy_id(body, id_)  # a malformed request is reported first
    await run_deferred_check(request, in_primary=True)  # before the rules are parsed
    command = await policy_write(request, body, id_)
    return await written(request, command, command.policy, ReadPolicy, policy)


def _check_policy_id(body: PolicyBody, id_: str) -> None:
    if body.id and not id_:
        raise bad_request(
            "remove ID, which the server assigns; to update a policy, put its ID in the path"
        )
    if body.id and body.id != id_:
        raise bad_request("ID in the body differs from the ID in the path")
    if id_ and uuid_problem(id_):
        raise Refused("the policy's ID in the path is not a UUID")


async def policy_write(request: Request, body: PolicyBody, id_: str) -> SetPolicy:
    """The command that updates the policy ``id_``, or creates one if that is empty."""
    _check_policy_id(body, id_)
    record = ACLPolicy(
        id=id_.lower() or uuid4(request.context.runtime.rng),
        name=body.name,
        description=body.description,
        rules=body.rules,
        datacenters=body.datacenters,
        create_index=0,
        modify_index=0,
    )
    problem = _builtin_problem(record) or await request.process_body(rules_problem, body.rules)
    return SetPolicy(record, exists=bool(id_), problem=problem, allows_slash="/" in body.name)


def _builtin_problem(record: ACLPolicy) -> str:
    """The error if ``record`` changes the read-only policy's effect, or takes a reserved name."""
    if record.id == READ_ONLY.id:
        if record.rules != READ_ONLY.rules or record.datacenters:
            what = "Datacenters" if record.datacenters else "Rules"
            return f"the policy {READ_ONLY.name} is built in, so its {what} cannot change"
    elif record.name.lower().startswith("builtin/"):
        return 'invalid Name: the prefix "builtin/" is reserved'
    return ""


@route(
    "GET",
    "/v1/acl/roles",
    acl="acl:read",
    reads=BLOCKING,
    query=("policy",),
    listing=records(caseless("Name"), Role, "ID", "Name", "Description", *GRANT_SELECTORS),
)
def list_roles(request: Request) -> Ask[list[Role]]:
    """List roles, optionally those linked to ``?policy``."""
    return read_list(ListRoles(request.query.get("policy") or ""), role)


@route("GET", "/v1/acl/role/{id}", acl="acl:read", reads=BLOCKING)
def read_role(request: Request) -> Ask[Role]:
    """Read a role."""
    return one_or_none(ReadRole(checked_uuid(request.required(NO_ROLE_ID), "role")), role)


@route("PUT", "/v1/acl/role", acl="acl:write", body=RoleBody)
@route("PUT", "/v1/acl/role/{id}", acl="acl:write", body=RoleBody)
def write_role(request: Request) -> Awaitable[Reply[Role]]:
    """Create a role, or update the one with the given ID."""
    command = role_write(request, request.decode(RoleBody), request.rest)
    return written(request, command, command.role, ReadRole, role)


def role_write(request: Request, body: RoleBody, id_: str) -> SetRole:
    """The command that updates the role ``id_``, or creates one if that is empty."""
    if body.id and body.id != id_:
        raise bad_request("ID in the body differs from the ID in the path")
    if id_ and uuid_problem(id_):
        raise Refused("the role's ID in the path is not a UUID")
    record = ACLRole(
        id=id_.lower() or uuid4(request.context.runtime.rng),
        name=body.name,
        description=body.description,
        policies=links(body.policies),
        service_identities=service_identities(body.service_identities),
        node_identities=node_identities(body.node_identities),
        templated_policies=templated_policies(body.templated_policies),
        create_index=0,
        modify_index=0,
    )
    return SetRole(record, exists=bool(id_), keeps_order=True)


@route("DELETE", "/v1/acl/role/{id}", acl="acl:write")
async def delete_role(request: Request) -> Propose[bool]:
    """Delete a role; an unknown ID is a 404."""
    id_ = checked_uuid(request.required(NO_ROLE_ID), "role")
    return await deleted(request, DeleteRole(id_), ReadRole(id_), "role")


@route("GET", "/v1/acl/role/name/{name}", acl="acl:read", reads=BLOCKING)
def read_named_role(request: Request) -> Ask[Role]:
    """Read a role by name."""
    return one_or_none(ReadRole(name=request.required("the path must end in a role's name")), role)
