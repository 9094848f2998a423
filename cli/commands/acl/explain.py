"""``lictor acl explain``."""

from __future__ import annotations

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

from .group import acl
from .lookup import find_token
from .output import Object


@acl.command(
    "explain",
    usage="[options] ACCESS RESOURCE [NAME]",
    max_args=3,
    http=Http.SERVER,
    summary="Explain why a token allows or denies an access",
)
@flag("-id", TEXT, "Which token to explain: its accessor ID, or a unique prefix.", default="")
@format_flag
def explain(agent: HTTPClient, args: tuple[str, ...], id: str, format: str) -> None:
    """Prints whether a token allows ACCESS to the RESOURCE called NAME, and by which rule.

    The token is the request's own unless -id is given. ACCESS is read, list or
    write.

    $ lictor acl explain write service web
    $ lictor acl explain -id=6a2b1c0e read key app/config
    $ lictor acl explain read operator
    """
    as_json = wants_json(format)
    if not 2 <= len(args) <= 3:
        raise Failure(f"Error: expected the arguments ACCESS RESOURCE [NAME], but got {len(args)}")
    access, resource, name = (*args, "")[:3]
    accessor = find_token(agent, id) if id else ""
    query = {"resource": resource, "access": access, "name": name, "accessor": accessor}
    with error_prefix("Error explaining"):
        answer = agent.get("/v1/lictor/acl/explain", query).decode(Object)
    if as_json:
        echo_data(to_json(answer))
        return
    with parsing_response():
        verdict = "allowed" if answer["Allowed"] else "denied"
        by = f' of policy "{answer["Policy"]}"' if answer["Policy"] else ""
        echo(f"{verdict} by {answer['Rule']}{by}")
