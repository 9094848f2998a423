"""``lictor acl bootstrap`` and ``set-agent-token``: the first steps of a cluster with ACLs."""

from __future__ import annotations

from functools import partial
from typing import Final

from lictor import phrases
from lictor.cli.api.settings import Http
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

from . import output
from .group import acl
from .output import show_token

AGENT_TOKENS: Final = {
    "default": "default",
    "agent": "agent",
    "master": "agent_master",
    "recovery": "agent_recovery",
    "replication": "replication",
    "dns": "dns",
    "config_file_service_registration": "config_file_service_registration",
}
"""Agent token types, and their names in the API."""


@acl.command(
    "bootstrap",
    usage="[options] [FILE]",
    max_args=1,
    http=Http.SERVER,
    summary="Create the initial management token",
)
@format_flag
def bootstrap(agent: HTTPClient, args: tuple[str, ...], format: str) -> None:
    """Creates the cluster's initial management token, which has full access. Works only once.

    $ lictor acl bootstrap

    To choose the secret, give a file that has a UUID, or - for stdin:

    $ lictor acl bootstrap management.token
    """
    wants_json(format)  # before the token is created: it is shown only once
    secret = read_text_file(args[0], failing="Error reading the secret").strip() if args else ""
    if args and not secret:
        raise Failure("Error: FILE is empty; leave it out to get a generated secret")
    with error_prefix(phrases.ACL_BOOTSTRAP_FAILED):
        answer = agent.put("/v1/acl/bootstrap", body={"BootstrapSecret": secret} if secret else b"")
    show_token(answer, format, partial(output.token, meta=False))


@acl.command(
    "set-agent-token",
    usage="[options] TYPE TOKEN",
    max_args=2,
    http=Http.CLIENT,
    summary="Set one of the agent's tokens",
)
def set_agent_token(agent: HTTPClient, args: tuple[str, ...]) -> None:
    """Sets a token that the agent uses.

    TYPE is default (for requests without a token), agent (for the agent's own
    registration), recovery or master (for its API while the servers are
    unreachable), replication, dns, or config_file_service_registration.

    $ lictor acl set-agent-token agent 6a2b1c0e-6f0a-4a55-9d3f-0a5f0d2c7e11
    """
    if not args:
        raise Failure("Error: TYPE and TOKEN are required")
    if len(args) == 1:
        raise Failure("Error: TOKEN is required after the type")
    kind, token = args
    if kind not in AGENT_TOKENS:
        raise Failure("Error: TYPE is not one of the agent's token types, which -h lists")
    with error_prefix(f'Error setting the agent\'s "{kind}" token'):
        agent.put(f"/v1/agent/token/{AGENT_TOKENS[kind]}", body={"Token": token})
    echo(f'ACL token "{kind}" set successfully')
