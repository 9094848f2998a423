"""``lictor acl auth-method``."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from lictor.cli.api.acl_review import ACLWrite, reviewed_write
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.documents import parse_json
from lictor.cli.console.flags import BOOL, DURATION, TEXT, flag
from lictor.cli.console.formats import read_text
from lictor.client.core.response import Response
from lictor.client.errors import parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.terminal import echo
from lictor.registry.compat import durations

from . import output
from .grants import print_flags
from .group import acl
from .lookup import fetch
from .output import Object, show

group: Final = Group(
    "auth-method",
    parent=acl,
    summary="Manage auth methods",
    help="""
    An auth method trusts an external identity provider, such as a JWT issuer.
    "lictor login" exchanges such an identity for an ACL token.

    $ lictor acl auth-method create -type=jwt -name=ci -config=@jwt.json
    $ lictor acl auth-method list
    """,
)

KUBERNETES: Final = {
    "kubernetes_host": "Host",
    "kubernetes_ca_cert": "CACert",
    "kubernetes_service_account_jwt": "ServiceAccountJWT",
}
"""The flags of a Kubernetes auth method, and their configuration keys."""


def _config_flags(function: Any) -> Any:
    for name, text in (
        ("-kubernetes-service-account-jwt", "The JWT for calls to Kubernetes; @path for a file."),
        ("-kubernetes-ca-cert", "The CA certificate of the Kubernetes API; @path for a file."),
        ("-kubernetes-host", "The Kubernetes API server's URL."),
        ("-config", "The configuration as JSON: its text, @path for a file, or - for stdin."),
        ("-token-locality", "The scope of the tokens it creates: local or global."),
        ("-token-name-format", "The name of its tokens; ${...} expands to a login attribute."),
        ("-display-name", "The name shown in the UI."),
        ("-description", "What the auth method is for."),
    ):
        function = flag(name, TEXT, text, default="")(function)
    return flag("-max-token-ttl", DURATION, "The lifetime of the tokens it creates.")(function)


def _config(given: dict[str, Any]) -> Object:
    """The configuration given by the flags. Raises Failure for bad JSON or an unreadable file."""
    if given["config"]:
        text = read_text(given["config"], failing="Error reading -config")
        try:
            config = parse_json(text)
        except ValueError as error:
            raise Failure(f"Error in -config: {error}") from error
        if not isinstance(config, dict):
            raise Failure("Error in -config: it must be a JSON object")
        return config
    return {
        key: read_text(given[name], failing="Error reading a Kubernetes credential")
        for name, key in KUBERNETES.items()
        if given[name]
    }


def _words(given: dict[str, Any]) -> Object:
    ttl = given["max_token_ttl"]
    words = {
        "Description": given["description"],
        "DisplayName": given["display_name"],
        "TokenLocality": given["token_locality"],
        "TokenNameFormat": given["token_name_format"],
        "MaxTokenTTL": durations.format(ttl) if ttl else "",
    }
    return {key: value for key, value in words.items() if value}


@group.command(
    "create",
    usage="-name NAME -type TYPE [options]",
    http=Http.SERVER,
    summary="Create an auth method",
)
@flag("-name", TEXT, "The auth method's name.", default="")
@flag("-type", TEXT, "The type of the auth method: jwt or kubernetes.", default="")
@_config_flags
@print_flags
def create(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    """Creates an auth method.

    $ lictor acl auth-method create -type=jwt -name=ci -config=@jwt.json -max-token-ttl=1h
    """
    for name in ("type", "name"):
        if not given[name]:
            raise UsageError(f"Error: -{name} is required")
    if given["type"] == "kubernetes" and not given["config"]:
        for name in KUBERNETES:
            if not given[name]:
                raise Failure(f"Error: -{name.replace('_', '-')} is required")
    body = {
        "Name": given["name"],
        "Type": given["type"],
        **_words(given),
        "Config": _config(given),
    }
    with error_prefix("Error creating the auth method"):
        answer = reviewed_write(agent, ACLWrite("auth-method", body=body))
    show(answer, format, partial(output.method, meta=meta))


@group.command("read", http=Http.SERVER, summary="Show an auth method")
@flag("-name", TEXT, "The auth method's name.", default="")
@print_flags
def read(agent: HTTPClient, name: str, meta: bool, format: str) -> None:
    """Prints an auth method with its configuration.

    $ lictor acl auth-method read -name=ci
    """
    if not name:
        raise Failure("Error: -name is required")
    show(_read(agent, name), format, partial(output.method, meta=meta))


def _read(agent: HTTPClient, name: str) -> Response:
    missing = f'Error: auth method "{name}" not found; see `lictor acl auth-method list`'
    return fetch(agent, f"/v1/acl/auth-method/{name}", f'auth method "{name}"', missing)


@group.command("list", http=Http.SERVER, summary="List all auth methods")
@print_flags
def list_(agent: HTTPClient, meta: bool, format: str) -> None:
    """Lists all auth methods, without their configuration.

    $ lictor acl auth-method list
    """
    with error_prefix("Error listing the auth methods"):
        answer = agent.get("/v1/acl/auth-methods")
    show(answer, format, partial(output.methods, meta=meta))


@group.command(
    "update", usage="-name NAME [options]", http=Http.SERVER, summary="Update an auth method"
)
@flag("-name", TEXT, "The auth method's name.", default="")
@flag("-no-merge", BOOL, "Clear the omitted fields instead of keeping their values.")
@_config_flags
@print_flags
def update(agent: HTTPClient, meta: bool, format: str, **given: Any) -> None:
    """Updates an auth method. Omitted fields keep their values unless -no-merge is set.

    $ lictor acl auth-method update -name=ci -max-token-ttl=30m
    """
    name = given["name"]
    if not name:
        raise Failure("Error: -name is required, to select the auth method")
    now = _read(agent, name).decode(Object)
    config = _config(given)
    if given["no_merge"]:
        body = {"Name": name, "Type": now.get("Type"), **_words(given), "Config": config}
    else:
        # -config replaces the whole configuration; the Kubernetes flags change single keys.
        before = {} if given["config"] else now.get("Config") or {}
        with parsing_response():
            body = now | _words(given) | {"Config": before | config}
    with error_prefix(f'Error updating auth method "{name}"'):
        answer = reviewed_write(agent, ACLWrite("auth-method", name, body))
    show(answer, format, partial(output.method, meta=meta))


@group.command("delete", http=Http.SERVER, summary="Delete an auth method")
@flag("-name", TEXT, "The auth method's name.", default="")
def delete(agent: HTTPClient, name: str) -> None:
    """Deletes an auth method, its binding rules, and every token it created.

    $ lictor acl auth-method delete -name=ci
    """
    if not name:
        raise Failure("Error: -name is required")
    with error_prefix(f'Error deleting auth method "{name}"'):
        reviewed_write(agent, ACLWrite("auth-method", name, delete=True))
    echo(f'Auth method "{name}" deleted successfully')
