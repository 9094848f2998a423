"""``lictor acl binding-rule``."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from lictor.cli.api.acl_review import ACLWrite, reviewed_write
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.flags import BOOL, TEXT, VALUE, flag
from lictor.client.core.response import Response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.terminal import echo

from . import output
from .grants import print_flags
from .group import acl
from .lookup import BINDING_RULE, fetch
from .output import Object, show
from .templated import template_variables

group: Final = Group(
    "binding-rule",
    parent=acl,
    summary="Manage binding rules",
    help="""
    A binding rule grants a role, policy or identity to the logins through an auth
    method that match its selector.

    $ lictor acl binding-rule create -method=ci -bind-type=role -bind-name=deployer
    """,
)

BIND_TYPE: Final = "What to bind: service, node, role, policy or templated-policy."
BIND_VARS: Final = "A variable of the templated policy, as name=value. May be repeated."


@group.command("create", http=Http.SERVER, summary="Create a binding rule")
@flag("-method", TEXT, "The auth method that the rule belongs to.", default="")
@flag("-bind-type", TEXT, BIND_TYPE, default="service")
@flag("-bind-name", TEXT, "The name to bind; ${...} expands to a login attribute.", default="")
@flag("-bind-vars", VALUE, BIND_VARS, multiple=True)
@flag("-selector", TEXT, "An expression that the login's identity must match.", default="")
@flag("-description", TEXT, "A description of the rule.", default="")
@print_flags
def create(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    r"""Creates a binding rule.

    For Kubernetes, select the namespace and the name. Whoever may create or annotate
    a service account chooses its name. The auth method sets the tokens' lifetime.

    $ lictor acl auth-method create -type=kubernetes -name=k8s -config=@k8s.json \
        -max-token-ttl=1h
    $ lictor acl binding-rule create -method=k8s -bind-name='${serviceaccount.name}' \
        -selector='serviceaccount.namespace == shop and serviceaccount.name == web'
    """
    for name in ("method", "bind_type", "bind_name"):
        if not given[name]:
            raise UsageError(f"Error: -{name.replace('_', '-')} is required")
    body = {"AuthMethod": given["method"], **_words(given)}
    with error_prefix("Error creating the binding rule"):
        answer = reviewed_write(agent, ACLWrite("binding-rule", body=body))
    show(answer, format, partial(output.binding_rule, meta=meta))


def _words(given: dict[str, Any]) -> Object:
    variables = template_variables(given["bind_vars"], "-bind-vars", "=")
    return ({"BindVars": variables} if variables else {}) | {
        "Description": given["description"],
        "BindType": given["bind_type"],
        "BindName": given["bind_name"],
        "Selector": given["selector"],
    }


@group.command("read", http=Http.SERVER, summary="Show a binding rule")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@print_flags
def read(agent: HTTPClient, id: str, meta: bool, format: str) -> None:
    """Prints a binding rule.

    $ lictor acl binding-rule read -id=4f3b
    """
    if not id:
        raise Failure("Error: -id is required")
    answer = _read(agent, BINDING_RULE.chosen(agent, id))
    show(answer, format, partial(output.binding_rule, meta=meta))


def _read(agent: HTTPClient, identity: str) -> Response:
    missing = f'Error: binding rule "{identity}" not found; see `lictor acl binding-rule list`'
    return fetch(agent, f"/v1/acl/binding-rule/{identity}", f'binding rule "{identity}"', missing)


@group.command("list", http=Http.SERVER, summary="List all binding rules")
@flag("-method", TEXT, "List only the rules of this auth method.", default="")
@print_flags
def list_(agent: HTTPClient, method: str, meta: bool, format: str) -> None:
    """Lists all binding rules.

    $ lictor acl binding-rule list -method=ci
    """
    with error_prefix("Error listing the binding rules"):
        answer = agent.get("/v1/acl/binding-rules", {"authmethod": method or None})
    show(answer, format, partial(output.binding_rules, meta=meta))


@group.command("update", http=Http.SERVER, summary="Update a binding rule")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
@flag("-bind-type", TEXT, BIND_TYPE, default="")
@flag("-bind-name", TEXT, "The name to bind; ${...} expands to a login attribute.", default="")
@flag("-bind-vars", VALUE, BIND_VARS, multiple=True)
@flag("-selector", TEXT, "An expression that the login's identity must match.", default="")
@flag("-description", TEXT, "A description of the rule.", default="")
@flag("-no-merge", BOOL, "Clear the omitted fields instead of keeping their values.")
@print_flags
def update(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    """Updates a binding rule. Omitted fields keep their values unless -no-merge is set.

    $ lictor acl binding-rule update -id=4f3b -bind-name=deployer
    """
    if not given["id"]:
        raise Failure("Error: -id is required; `lictor acl binding-rule list` shows the IDs")
    identity = BINDING_RULE.chosen(agent, given["id"])
    now = _read(agent, identity).decode(Object)
    words = _words(given)
    if given["no_merge"]:
        body = {"ID": identity, "AuthMethod": now.get("AuthMethod"), **words}
    else:
        body = now | {key: value for key, value in words.items() if value}
        if body.get("BindType") != "templated-policy" and not given["bind_vars"]:
            body.pop("BindVars", None)
    with error_prefix(f'Error updating binding rule "{identity}"'):
        answer = reviewed_write(agent, ACLWrite("binding-rule", identity, body))
    show(answer, format, partial(output.binding_rule, meta=meta))


@group.command("delete", http=Http.SERVER, summary="Delete a binding rule")
@flag("-id", TEXT, "The ID, or an unambiguous start of it.", default="")
def delete(agent: HTTPClient, id: str) -> None:
    """Deletes a binding rule. Existing tokens keep what it granted.

    $ lictor acl binding-rule delete -id=4f3b
    """
    if not id:
        raise Failure("Error: -id is required")
    identity = BINDING_RULE.chosen(agent, id)
    with error_prefix(f'Error deleting binding rule "{identity}"'):
        reviewed_write(agent, ACLWrite("binding-rule", identity, delete=True))
    echo(f'Binding rule "{identity}" deleted successfully')
