"""``lictor catalog timeline``."""

from __future__ import annotations

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.formats import wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo_block, echo_data

from .shared import (
    limit_flag,
    read_revisions,
    required,
    shorten,
)


@command(
    "timeline",
    usage="[options] SERVICE",
    max_args=1,
    http=Http.SERVER,
    summary="List a service's health changes",
)
@limit_flag
def timeline(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists each change of status of a service's checks, and of those of its nodes.

    $ lictor catalog timeline web
    """
    as_json = wants_json(format)
    response = read_revisions(agent, f"health/{required(''.join(args), 'SERVICE')}", limit)
    with error_prefix("Error reading the history"):
        changes = response.decode(list[dict[str, int | str]])
    if as_json:
        echo_data(to_json(changes))
        return
    names = ("Index", "Time", "Node", "CheckID", "Previous", "Status", "Output")
    rows = [[shorten(str(change.get(name) or "-")) for name in names] for change in changes]
    echo_block(columns([names, *rows]))
