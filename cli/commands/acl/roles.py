"""``lictor acl role``."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from lictor.cli.api.acl_review import ACLWrite, reviewed_write
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.client.core.response import Response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.terminal import echo

from . import output
from .grants import (
    grant_flags,
    granted,
    print_flags,
    templated_update,
    templated_update_flags,
    with_grants,
)
from .group import acl
from .lookup import ROLE, fetch
from .output import Object, show

group: Final = Group(
    "role",
    parent=acl,
    summary="Manage roles",
    help="""
    A role is a named set of policies and identities that many tokens can share.

    $ lictor acl role create -name=deployer -policy-name=deploy -policy-name=kv-read
    $ lictor acl role read -name=deployer
    """,
)


@group.command("create", usage="-name NAME [options]", http=Http.SERVER, summary="Create a role")
@flag("-name", TEXT, "The role's name.", default="")
@flag("-description", TEXT, "What the role is for.", default="")
@grant_flags
@print_flags
def create(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    """Creates a role. It needs at least one policy or identity.

    $ lictor acl role create -name=deployer -policy-name=deploy -service-identity=web
    """
    if not given["name"]:
        raise UsageError("Error: -name is required")
    kinds = ("policy_name", "policy_id", "service_identity", "node_identity")
    if not any(given[kind] for kind in (*kinds, "templated_policy", "templated_policy_file")):
        raise Failure(
            "Error: the role would grant nothing. Give it a policy (-policy-name, -policy-id, "
            "-templated-policy) or an identity (-service-identity, -node-identity)."
        )
    body = {
        "Name": given["name"],
        "Description": given["description"],
        **_granted(agent, given),
    }
    with error_prefix("Error creating the role"):
        answer = reviewed_write(agent, ACLWrite("role", body=body))
    show(answer, format, partial(output.role, meta=meta))


def _granted(agent: HTTPClient, given: dict[str, Any]) -> Object:
    """The grants given by the flags; a role cannot link roles."""
    return {kind: grants for kind, grants in granted(agent, given).items() if kind != "Roles"}


@group.command("read", http=Http.SERVER, summary="Show a role")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@flag("-name", TEXT, "The role's name.", default="")
@print_flags
def read(agent: HTTPClient, id: str, name: str, meta: bool, format: str) -> None:
    """Prints a role.

    $ lictor acl role read -name=deployer
    """
    if not id and not name:
        raise Failure("Error: -id or -name is required")
    if id:
        answer = _read(agent, ROLE.chosen(agent, id))
    else:
        missing = f'Error: role "{name}" not found; see `lictor acl role list`'
        answer = fetch(agent, f"/v1/acl/role/name/{name}", f'role "{name}"', missing)
    show(answer, format, partial(output.role, meta=meta))


def _read(agent: HTTPClient, identity: str) -> Response:
    missing = f'Error: role "{identity}" not found; see `lictor acl role list`'
    return fetch(agent, f"/v1/acl/role/{identity}", f'role "{identity}"', missing)


@group.command("list", http=Http.SERVER, summary="List all roles")
@print_flags
def list_(agent: HTTPClient, meta: bool, format: str) -> None:
    """Lists all roles.

    $ lictor acl role list
    """
    with error_prefix("Error listing the roles"):
        answer = agent.get("/v1/acl/roles")
    show(answer, format, partial(output.roles, meta=meta))


@group.command("update", http=Http.SERVER, summary="Update a role")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@flag("-name", TEXT, "The new name of the role.", default="")
@flag("-description", TEXT, "What the role is for.", default="")
@flag("-no-merge", BOOL, "Clear the omitted fields instead of keeping their values.")
@templated_update_flags
@grant_flags
@print_flags
def update(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    """Updates a role. Policies and identities are added to its own unless -no-merge is set.

    $ lictor acl role update -id=7a2f -policy-name=kv-write
    """
    if not given["id"]:
        raise Failure("Error: -id is required; `lictor acl role list` shows the IDs")
    identity = ROLE.chosen(agent, given["id"])
    replaced = {"TemplatedPolicies"} if templated_update(given) == "replace" else set()
    new = _granted(agent, given)
    now = _read(agent, identity).decode(Object)
    words = {"Name": given["name"], "Description": given["description"]}
    if given["no_merge"]:
        body: Object = {"ID": identity, **words, **new}
    else:
        body = with_grants(now, new, merging=set(new) - replaced)
        body |= {key: value for key, value in words.items() if value}
    with error_prefix(f'Error updating role "{identity}"'):
        answer = reviewed_write(agent, ACLWrite("role", identity, body))
    show(answer, format, partial(output.role, meta=meta))


@group.command("delete", http=Http.SERVER, summary="Delete a role")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@flag("-name", TEXT, "The role's name.", default="")
def delete(agent: HTTPClient, id: str, name: str) -> None:
    """Deletes a role. Linked tokens lose it.

    $ lictor acl role delete -name=deployer
    """
    if not id and not name:
        raise Failure("Error: -id or -name is required")
    identity = ROLE.chosen(agent, id, name)
    with error_prefix(f'Error deleting role "{identity}"'):
        reviewed_write(agent, ACLWrite("role", identity, delete=True))
    echo(f'Role "{identity}" deleted successfully')
