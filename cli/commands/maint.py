"""``lictor maint``."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor import phrases
from lictor.cli.api.local_services import put_service
from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

from .base import command

NODE_CHECK: Final = "_node_maintenance"
SERVICE_CHECK: Final = "_service_maintenance:"
"""Followed by the service's ID. Source: Consul, ``NodeMaint`` and ``ServiceMaintPrefix``."""


class Check(msgspec.Struct, frozen=True, rename="pascal"):
    """The check fields that identify maintenance mode."""

    check_id: str = msgspec.field(name="CheckID")
    notes: str = ""


@command("maint", http=Http.CLIENT)
@flag("-enable", BOOL, "Enable maintenance mode.")
@flag("-disable", BOOL, "Disable maintenance mode.")
@flag("-reason", TEXT, "The reason for the maintenance, shown to operators.", default="")
@flag(
    "-service", TEXT, "Apply to the service instance with this ID instead of the node.", default=""
)
@format_flag
def maint(
    agent: HTTPClient,
    enable: bool,
    disable: bool,
    reason: str,
    service: str,
    format: str,
) -> None:
    """Enables or disables maintenance mode for the node or one service instance.

    Instances in maintenance are excluded from DNS and from queries for healthy
    instances.

    $ lictor maint -enable -reason="new disks"
    $ lictor maint -disable
    $ lictor maint -enable -service=web-1

    Without flags, lists what is in maintenance.
    """
    as_json = wants_json(format)
    if enable and disable:
        raise Failure("Error: -enable and -disable exclude each other")
    if reason and not enable:
        raise Failure("Error: -reason needs -enable")
    if service and not (enable or disable):
        raise Failure("Error: -service needs an action: add -enable or -disable")
    if not (enable or disable):
        _list(agent, as_json=as_json)
        return
    query = {"enable": "true" if enable else "false", "reason": reason if enable else None}
    verb = "enabling" if enable else "disabling"
    kind, behind = ("service", f' for "{service}"') if service else ("node", "")
    with error_prefix(f"Error {verb} {kind} maintenance"):
        if service:
            put_service(agent, "maintenance", service, query)
        else:
            agent.put("/v1/agent/maintenance", query)
    echo(f"{kind.capitalize()} maintenance is now {'en' if enable else 'dis'}abled{behind}")


def _list(agent: HTTPClient, *, as_json: bool) -> None:
    with error_prefix(phrases.AGENT_QUERY_FAILED):
        name = agent.identity().node_name
    with error_prefix("Error listing the agent's checks"):
        checks = agent.get("/v1/agent/checks").decode(dict[str, Check])
    found: list[dict[str, str]] = []
    for _, check in sorted(checks.items()):
        if check.check_id == NODE_CHECK:
            found.append({"Node": name, "Reason": check.notes})
        elif check.check_id.startswith(SERVICE_CHECK):
            service = check.check_id.removeprefix(SERVICE_CHECK)
            found.append({"Service": service, "Reason": check.notes})
    if as_json:
        echo_data(to_json(found))
        return
    for one in found:
        if "Node" in one:
            echo("Node:", f"  Name:   {name}")
        else:
            echo("Service:", f"  ID:     {one['Service']}")
        echo(f"  Reason: {one['Reason']}", "")
