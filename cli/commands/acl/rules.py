"""``lictor acl translate-rules``: converts legacy (pre-1.4) ACL rules to the current syntax."""

from __future__ import annotations

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, flag
from lictor.cli.console.formats import read_text
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure
from lictor.process.terminal import echo_data
from lictor.registry.errors import Refused

from .group import acl
from .lookup import TOKEN
from .output import Object


@acl.command(
    "translate-rules",
    usage="[options] TRANSLATE",
    max_args=1,
    http=Http.SERVER,
    summary="Convert legacy rules to the current syntax",
)
@flag("-token-accessor", BOOL, "TRANSLATE is the accessor ID of a legacy token.")
@flag("-token-secret", BOOL, "TRANSLATE is the secret ID of a legacy token.")
def translate_rules(
    agent: HTTPClient,
    args: tuple[str, ...],
    token_accessor: bool,
    token_secret: bool,
) -> None:
    """Prints legacy rules in the syntax of Consul 1.4 and later: "key" becomes "key_prefix".

    TRANSLATE is the rule text, @path for a file, or - for stdin. An agent is
    contacted only to read a token's rules.

    $ lictor acl translate-rules @rules.hcl
    $ lictor acl translate-rules 'key "" { policy = "write" }'
    """
    if token_accessor and token_secret:
        raise Failure("Error: -token-accessor and -token-secret exclude each other")
    if not args:
        raise Failure("Error: TRANSLATE is required: the rules, @FILE, or - for stdin")
    text = read_text(args[0], failing="Error reading the input")
    if token_accessor or token_secret:
        try:
            text = _rules_of(agent, text.strip(), is_secret=token_secret)
        except AgentError as error:
            raise Failure(str(error)) from error
    from lictor.registry.acl.legacy_rules import translated

    try:
        echo_data(translated(text))
    except Refused as error:
        raise Failure(f"Error in the legacy rules: {error}") from error


def _rules_of(agent: HTTPClient, identity: str, *, is_secret: bool) -> str:
    """The rules of a legacy token. A secret ID authenticates its own lookup."""
    whole = TOKEN.by_id(agent, identity)
    if is_secret:
        agent = HTTPClient(msgspec.structs.replace(agent.settings, token=whole, token_file=""))
        whole = "self"
    return str(agent.get(f"/v1/acl/token/{whole}").decode(Object).get("Rules") or "")
