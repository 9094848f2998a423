"""``lictor acl policy``."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from lictor.cli.api.acl_review import ACLWrite, reviewed_write
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.flags import BOOL, TEXT, VALUE, flag
from lictor.cli.console.formats import read_text
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.terminal import echo

from . import output
from .grants import print_flags
from .group import acl
from .lookup import POLICY
from .output import Object, show_policies

group: Final = Group(
    "policy",
    parent=acl,
    summary="Manage policies",
    help="""
    A policy is a set of rules that grant or deny access to keys, services, nodes
    and cluster operations.

    $ lictor acl policy create -name=web-write -rules=@web.hcl
    $ lictor acl policy read -name=web-write
    """,
)

MISSING: Final = "Error: -id or -name is required"


def _rules(text: str) -> str:
    return read_text(text, failing="Error reading -rules")


@group.command("create", usage="-name NAME [options]", http=Http.SERVER, summary="Create a policy")
@flag("-name", TEXT, "The policy's name.", default="")
@flag("-description", TEXT, "What the policy is for.", default="")
@flag("-rules", TEXT, "The rules: their text, @path for a file, or - for stdin.", default="")
@flag("-valid-datacenter", VALUE, "Limit it to this datacenter. May be repeated.", multiple=True)
@print_flags
def create(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    """Creates a policy.

    $ lictor acl policy create -name=web-read -rules='service "web" { policy = "read" }'
    $ lictor acl policy create -name=deploy -rules=@deploy.hcl
    """
    if not given["name"]:
        raise UsageError("Error: -name is required")
    body: Object = {
        "Name": given["name"],
        "Description": given["description"],
        "Rules": _rules(given["rules"]),
        "Datacenters": list(given["valid_datacenter"]) or None,
    }
    with error_prefix("Error creating the policy"):
        answer = reviewed_write(agent, ACLWrite("policy", body=body))
    show_policies(answer, format, partial(output.policy, meta=meta))


@group.command("read", http=Http.SERVER, summary="Show a policy")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@flag("-name", TEXT, "The policy's name.", default="")
@print_flags
def read(agent: HTTPClient, id: str, name: str, meta: bool, format: str) -> None:
    """Prints a policy with its rules.

    $ lictor acl policy read -name=web-read
    """
    if not id and not name:
        raise Failure(MISSING)
    identity = POLICY.chosen(agent, id, name)
    with error_prefix(f'Error reading policy "{identity}"'):
        answer = agent.get(f"/v1/acl/policy/{identity}")
    show_policies(answer, format, partial(output.policy, meta=meta))


@group.command("list", http=Http.SERVER, summary="List all policies")
@print_flags
def list_(agent: HTTPClient, meta: bool, format: str) -> None:
    """Lists all policies, without their rules.

    $ lictor acl policy list
    """
    with error_prefix("Error listing the policies"):
        answer = agent.get("/v1/acl/policies")
    show_policies(answer, format, partial(output.policies, meta=meta))


@group.command("update", http=Http.SERVER, summary="Update a policy")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@flag("-name", TEXT, "The policy to update; with -id, its new name.", default="")
@flag("-description", TEXT, "What the policy is for.", default="")
@flag("-rules", TEXT, "The rules: their text, @path for a file, or - for stdin.", default="")
@flag("-valid-datacenter", VALUE, "Limit it to this datacenter. May be repeated.", multiple=True)
@flag("-no-merge", BOOL, "Clear the omitted fields instead of keeping their values.")
@print_flags
def update(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    """Updates a policy. Omitted fields keep their values unless -no-merge is set.

    $ lictor acl policy update -name=deploy -rules=@deploy.hcl
    """
    if not given["id"] and not given["name"]:
        raise Failure(MISSING)
    identity = POLICY.chosen(agent, given["id"], given["name"])
    changes: Object = {
        "Name": given["name"],
        "Description": given["description"],
        "Rules": _rules(given["rules"]),
        "Datacenters": list(given["valid_datacenter"]),
    }
    with error_prefix(f'Error reading policy "{identity}"'):
        now = agent.get(f"/v1/acl/policy/{identity}").decode(Object)
    base = {"ID": identity} if given["no_merge"] else now
    body = base | {key: value for key, value in changes.items() if value}
    with error_prefix(f'Error updating policy "{identity}"'):
        answer = reviewed_write(agent, ACLWrite("policy", identity, body))
    show_policies(answer, format, partial(output.policy, meta=meta))


@group.command("delete", http=Http.SERVER, summary="Delete a policy")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@flag("-name", TEXT, "The policy's name.", default="")
def delete(agent: HTTPClient, id: str, name: str) -> None:
    """Deletes a policy. Linked tokens and roles lose it.

    $ lictor acl policy delete -name=web-read
    """
    if not id and not name:
        raise Failure(MISSING)
    identity = POLICY.chosen(agent, id, name)
    with error_prefix(f'Error deleting policy "{identity}"'):
        reviewed_write(agent, ACLWrite("policy", identity, delete=True))
    echo(f'Policy "{identity}" deleted successfully')
