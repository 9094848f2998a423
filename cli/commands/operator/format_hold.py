"""``lictor operator format``: shows, holds and raises the format of the cluster's data."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.core.response import Response
from lictor.client.errors import NotFound, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.model.format_hold import (
    MARK,
    MARKED_FORMAT,
    RELEASE_COMMAND,
    FormatStatus,
    with_mark,
)
from lictor.registry.model.responses import AutopilotConfiguration

FORMAT: Final = "/v1/lictor/operator/format"
AUTOPILOT: Final = "/v1/operator/autopilot/configuration"
QUOTA: Final = "/v1/lictor/quota"
"""It is as old as format 10, so its absence identifies an earlier release."""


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
            status = _release(agent, permanently=permanently)
        else:
            status = hold_format(agent) if args else _read(agent)
    if as_json:
        echo_data(to_json(msgspec.to_builtins(status)))
    else:
        _print(status)
    if status == former:
        echo("Warning: nothing changed. The format rises once every server is upgraded.", err=True)


def hold_format(agent: HTTPClient) -> FormatStatus:
    """Hold the present format, also on servers of format 10. Raises AgentError or Failure."""
    if (answer := _if_known(agent, "PUT", FORMAT, body={"Hold": True})) is not None:
        return answer.decode(FormatStatus)
    now = _older_settings(agent)
    tag = with_mark(now.upgrade_version_tag, holds=True)
    desired = msgspec.to_builtins(msgspec.structs.replace(now, upgrade_version_tag=tag))
    if not agent.put(AUTOPILOT, {"cas": str(now.modify_index)}, body=desired).decode(bool):
        raise Failure("Error: autopilot's configuration changed meanwhile; run the command again")
    return _older_status(holds=True)


def _read(agent: HTTPClient) -> FormatStatus:
    if (answer := _if_known(agent, "GET", FORMAT)) is not None:
        return answer.decode(FormatStatus)
    status = _older_status(holds=MARK in _older_settings(agent).upgrade_version_tag)
    echo("Warning: this agent or the leader is not upgraded, and knows no later format.", err=True)
    return status


def _release(agent: HTTPClient, *, permanently: bool) -> FormatStatus:
    body = {"Hold": False} if permanently else {"Release": True}
    if (answer := _if_known(agent, "PUT", FORMAT, body=body)) is None:
        raise Failure("Error: upgrade this agent and every server before you release the hold")
    return answer.decode(FormatStatus)


def _if_known(agent: HTTPClient, method: str, path: str, *, body: Any = b"") -> Response | None:
    """The response; ``None`` if the agent or the leader is too old for the route."""
    try:
        return agent.request(method, path, body=body)
    except Refused as error:
        if isinstance(error, NotFound) or error.code is ErrorCode.OLDER_SERVER:
            return None
        raise


def _older_settings(agent: HTTPClient) -> AutopilotConfiguration:
    if _if_known(agent, "GET", QUOTA) is None:
        raise Failure("Error: the format hold needs Lictor 0.3.0 or later on the agent and servers")
    return agent.get(AUTOPILOT).decode(AutopilotConfiguration)


def _older_status(*, holds: bool) -> FormatStatus:
    return FormatStatus(format=MARKED_FORMAT, supported=MARKED_FORMAT, hold=holds, older_servers=())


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
