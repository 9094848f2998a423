"""``lictor operator format``: shows, holds and raises the format of the cluster's data."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.model.format_hold import (
    RELEASE_COMMAND,
    FormatStatus,
)

FORMAT: Final = "/v1/lictor/operator/format"


@command(
    "format",
    usage="[options] [hold | release]",
    max_args=1,
    http=Http.SERVER,
    summary="Hold the data format, so that an upgrade can be undone",
    interspersed=True,
)
@flag("-permanently", BOOL, "With release: do not hold at later upgrades either.")
@format_flag
def cluster_format(
    agent: HTTPClient, args: tuple[str, ...], permanently: bool, format: str
) -> None:
    """Shows the format in which a datacenter's servers store their data.

    "hold" keeps the present format through an upgrade, so that every agent can
    go back to its former release with all writes. Run it before you upgrade the
    last server. Features that need a newer format wait.

    "release" raises the format once every server is upgraded. This cannot be
    undone. The new format is held in turn, for the next upgrade.

    $ lictor operator format
    $ lictor operator format hold
    $ lictor operator format release
    """
    as_json = wants_json(format)
    if args not in {(), ("hold",), ("release",)}:
        raise Failure('Error: the argument must be "hold" or "release"')
    if permanently and args != ("release",):
        raise Failure('Error: -permanently goes only with "release"')
    with error_prefix("Error changing the format" if args else "Error reading the format"):
        former = None
        if args == ("release",):
            former = _read(agent)
            body = {"Hold": False} if permanently else {"Release": True}
            status = agent.put(FORMAT, body=body).decode(FormatStatus)
        else:
            status = hold_format(agent) if args else _read(agent)
    if as_json:
        echo_data(to_json(msgspec.to_builtins(status)))
    else:
        _print(status)
    if status == former:
        echo("Warning: nothing changed. The format rises once every server is upgraded.", err=True)


def hold_format(agent: HTTPClient) -> FormatStatus:
    """Hold the present format. Raises AgentError."""
    return agent.put(FORMAT, body={"Hold": True}).decode(FormatStatus)


def _read(agent: HTTPClient) -> FormatStatus:
    return agent.get(FORMAT).decode(FormatStatus)


def _print(status: FormatStatus) -> None:
    if status.hold:
        echo(f"Format {status.format}, held. Any release that supports it can open the data.")
    elif status.older_servers:
        echo(f"Format {status.format}, not held. It rises when the last server is upgraded.")
    else:
        echo(f"Format {status.format}, not held. It is the newest that the servers support.")
    if status.older_servers:
        echo(f"Not upgraded, or not seen: {', '.join(status.older_servers)}")
    elif status.supported > status.format:
        echo(f"The servers support format {status.supported}. To use it, run {RELEASE_COMMAND}.")
