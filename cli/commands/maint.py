"""``lictor maint``."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

import msgspec

from lictor import phrases
from lictor.cli.api.local_services import put_service
from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, TEXT, flag, text_named
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.model.maintenance.api import MaintenanceBody, MaintenanceEntry
from lictor.registry.model.maintenance.record import Target
from lictor.registry.model.records import NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX

from .base import command

PATH: Final = "/v1/lictor/maintenance"

SIDE_READ_TIMEOUT: Final = 2.0
"""Seconds for a read that only adds to the output. An agent's own mode needs no server."""


class Check(msgspec.Struct, frozen=True, rename="pascal"):
    """The check fields that identify maintenance mode."""

    check_id: str = msgspec.field(name="CheckID")
    notes: str = ""


@command("maint", http=Http.SERVER)
@flag("-enable", BOOL, "Start a maintenance.")
@flag("-disable", BOOL, "End a maintenance.")
@flag("-reason", TEXT, "The reason for the maintenance, shown to operators.", default="")
@flag("-node", TEXT, "Apply to this node of the catalog, and let the cluster keep it.")
@flag("-service", TEXT, "Apply to the service instance with this ID instead of the node.")
@flag("-service-name", TEXT, "Apply to all instances of this service, on every node.")
@flag("-for", text_named("duration"), "End it by itself after this time, such as 2h.")
@flag("-until", text_named("time"), "End it by itself at this time, in RFC 3339.")
@flag("-yes", BOOL, "Do not ask before taking out the last healthy instance of a service.")
@flag("-all", BOOL, "List the whole datacenter, not only the agent's node.")
@format_flag
def maint(
    agent: HTTPClient,
    enable: bool,
    disable: bool,
    reason: str,
    node: str | None,
    service: str | None,
    service_name: str | None,
    for_: str | None,
    until: str | None,
    yes: bool,
    all: bool,
    format: str,
) -> None:
    """Takes a node, an instance or a service out of discovery, or brings it back.

    Instances in maintenance are excluded from DNS, from the mesh and from queries
    for healthy instances.

    With -node or -service-name, the cluster keeps the maintenance. That works from
    any agent, and lasts through restarts and new registrations. The command asks
    before it takes out the last healthy instance of a service.

    $ lictor maint -enable -node=db-3 -reason="new disks" -for=2h
    $ lictor maint -enable -node=app-1 -service=web-1
    $ lictor maint -enable -service-name=billing -yes
    $ lictor maint -disable -node=db-3

    Without them, it switches the maintenance mode of the agent that it calls, for
    its node or for one of its instances. That needs no server, and never asks.

    $ lictor maint -enable -service=web-1
    $ lictor maint -disable -service=web-1

    Without -enable or -disable, lists what is in maintenance on the agent's node.

    $ lictor maint -all
    """
    as_json = wants_json(format)
    target = _target(node, service, service_name)
    starting = {"-reason": reason, "-for": for_, "-until": until, "-yes": yes}
    _check_action(enable=enable, disable=disable, lists_all=all, starting=starting)
    if for_ == "" or until == "":
        raise Failure("Error: -for and -until need a value")
    if not (enable or disable):
        if service or target:
            name = "-service" if service else "-node" if node else "-service-name"
            raise Failure(f"Error: {name} needs an action: add -enable or -disable")
        _print(_list_all(agent) if all else _list_local(agent), as_json=as_json)
    elif target is None:
        if for_ or until:
            raise Failure("Error: only the cluster keeps an end; add -node or -service-name")
        _switch_mode(agent, service or "", reason, enable=enable)
    elif enable:
        body = MaintenanceBody(
            node=target.node,
            service_id=target.service_id,
            service_name=target.service_name,
            reason=reason,
            duration=for_ or "",
            ends_at=until or "",
            force=yes,
        )
        _start(agent, body, as_json=as_json)
    else:
        _end(agent, target)


def _target(node: str | None, service: str | None, service_name: str | None) -> Target | None:
    """``None`` for the agent's own mode. An unset variable in a script must not select more."""
    if "" in (node, service, service_name):
        raise Failure("Error: -node, -service and -service-name must not be empty")
    if service_name and (node or service):
        raise Failure("Error: -service-name covers every node; for one instance, use -service")
    return Target(node or "", service or "", service_name or "") if node or service_name else None


def _check_action(
    *, enable: bool, disable: bool, lists_all: bool, starting: Mapping[str, object]
) -> None:
    if enable and disable:
        raise Failure("Error: -enable and -disable exclude each other")
    if lists_all and (enable or disable):
        raise Failure("Error: -all only lists; for all instances of a service, use -service-name")
    for name, value in starting.items():
        if value and not enable:
            raise Failure(f"Error: {name} needs -enable")


def _refuse_datacenter(agent: HTTPClient, advice: str) -> None:
    if agent.settings.datacenter:
        raise Failure(f"Error: -datacenter needs {advice}")


# -- the agent's own mode -------------------------------------------------------------------------


def _switch_mode(agent: HTTPClient, service: str, reason: str, *, enable: bool) -> None:
    _refuse_datacenter(agent, "-node or -service-name")
    query = {"enable": "true" if enable else "false", "reason": reason if enable else None}
    verb = "enabling" if enable else "disabling"
    kind, behind = ("service", f' for "{service}"') if service else ("node", "")
    with error_prefix(f"Error {verb} {kind} maintenance"):
        if service:
            put_service(agent, "maintenance", service, query)
        else:
            agent.put("/v1/agent/maintenance", query)
    echo(f"{kind.capitalize()} maintenance is now {'en' if enable else 'dis'}abled{behind}")
    if not enable and (node := _own_node(agent)):
        kept = [each for each in _side_read(agent, node) if each.kept_by == "cluster"]
        _note_remaining(kept, Target(node, service))


def _own_node(agent: HTTPClient) -> str:
    """The agent's node; empty if the token, which may be that of a service, cannot read it."""
    try:
        return agent.identity().node_name
    except AgentError:
        return ""


# -- what the cluster keeps -----------------------------------------------------------------------


def _start(agent: HTTPClient, body: MaintenanceBody, *, as_json: bool) -> None:
    with error_prefix("Error starting the maintenance"):
        try:
            response = agent.put(PATH, body=body)
        except Refused as refusal:
            if refusal.code is not ErrorCode.CONFLICT:
                raise
            _confirm(refusal.body.strip())
            response = agent.put(PATH, body=msgspec.structs.replace(body, force=True))
        entry = response.decode(MaintenanceEntry)
    if as_json:
        echo_data(to_json(_fields(entry)))
    else:
        end = entry.ends_at or f"you run `{entry.target.ending_command}`"
        echo(f"Took out {entry.target.title} until {end}")


def _confirm(consequence: str) -> None:
    """Ask on a terminal. A script's standard input is not an answer, and may never end."""
    if not sys.stdin.isatty():
        raise Failure(f"Error: {consequence}; to do it all the same, add -yes")
    echo(f'Warning: {consequence}. Go on? Only "yes" proceeds.', err=True)
    if sys.stdin.buffer.readline().strip() != b"yes":
        raise Failure("Nothing was changed.")


def _end(agent: HTTPClient, target: Target) -> None:
    query = {
        "node": target.node or None,
        "service-id": target.service_id or None,
        "service-name": target.service_name or None,
    }
    with error_prefix("Error ending the maintenance"):
        had_one = agent.delete(PATH, query).decode(bool)
    if had_one:
        echo(f"Ended the maintenance of {target.title}")
    _note_remaining(_side_read(agent, target.node), target)
    if not had_one:
        raise Failure(
            f"Error: the cluster keeps no maintenance of {target.title}; see `lictor maint -all`"
        )


def _note_remaining(entries: list[MaintenanceEntry], ended: Target) -> None:
    """Name each of ``entries`` that may still keep a part of ``ended`` out of discovery."""
    for entry in entries:
        if ended.service_name:
            is_related = entry.service_name.lower() == ended.service_name.lower()
        else:
            is_related = not ended.service_id or entry.service_id in {"", ended.service_id}
        if is_related:
            note = f"{entry.target.title} is still in maintenance; {_how_to_end(entry)}"
            echo(f"Note: {note}", err=True)


def _how_to_end(entry: MaintenanceEntry) -> str:
    if entry.kept_by == "agent":
        return f"end it with `{entry.target.ending_command_of_agent}` on {entry.node}"
    return f"end it with `{entry.target.ending_command}`"


# -- lists ----------------------------------------------------------------------------------------


def _side_read(agent: HTTPClient, node: str) -> list[MaintenanceEntry]:
    """What applies to ``node``, or to any. Consul and agents before format 14 keep no list."""
    try:
        response = agent.get(PATH, {"node": node or None}, timeout=SIDE_READ_TIMEOUT)
        return response.decode(list[MaintenanceEntry])
    except AgentError as error:
        is_unknown = isinstance(error, Refused) and error.status == HTTPStatus.NOT_FOUND
        if not is_unknown and error.code is not ErrorCode.OLDER_SERVER:
            echo(f"Warning: the cluster may keep more maintenance: {error}", err=True)
        return []


def _list_all(agent: HTTPClient) -> list[dict[str, str]]:
    with error_prefix("Error listing the maintenance"):
        return list(map(_fields, agent.get(PATH).decode(list[MaintenanceEntry])))


def _list_local(agent: HTTPClient) -> list[dict[str, str]]:
    """The agent's own mode as the agent knows it, and then what the cluster keeps for its node."""
    _refuse_datacenter(agent, "-all")
    with error_prefix(phrases.AGENT_QUERY_FAILED):
        name = agent.identity().node_name
    with error_prefix("Error listing the agent's checks"):
        checks = agent.get("/v1/agent/checks").decode(dict[str, Check])
    found: list[dict[str, str]] = []
    for _, check in sorted(checks.items()):
        if check.check_id == NODE_MAINTENANCE:
            found.append({"Node": name, "Reason": check.notes})
        elif check.check_id.startswith(SERVICE_MAINTENANCE_PREFIX):
            service = check.check_id.removeprefix(SERVICE_MAINTENANCE_PREFIX)
            found.append({"Service": service, "Reason": check.notes})
    return found + [_fields(each) for each in _side_read(agent, name) if each.kept_by == "cluster"]


def _fields(entry: MaintenanceEntry) -> dict[str, str]:
    """``entry`` in JSON output, where ``Service`` is the ID of an instance."""
    fields = {
        "Node": entry.node,
        "Service": entry.service_id,
        "ServiceName": entry.service_name,
        "Reason": entry.reason,
        "KeptBy": entry.kept_by,
        "Author": entry.author,
        "StartedAt": entry.started_at,
        "EndsAt": entry.ends_at,
        "AbsentSince": entry.absent_since,
        "Hint": _how_to_end(entry),
    }
    return {name: value for name, value in fields.items() if value or name == "Reason"}


def _print(found: list[dict[str, str]], *, as_json: bool) -> None:
    if as_json:
        echo_data(to_json(found))
        return
    for fields in found:
        is_node = not ("Service" in fields or "ServiceName" in fields)
        absence = fields.get("AbsentSince")
        rows = {
            "ID": fields.get("Service"),
            "Name": fields.get("Node" if is_node else "ServiceName"),
            "Node": None if is_node else fields.get("Node"),
            "Reason": fields["Reason"],
            "Author": fields.get("Author"),
            "Since": fields.get("StartedAt"),
            "Until": fields.get("EndsAt"),
            "Gone": absence and f"not in the catalog since {absence}",
            "Hint": fields.get("Hint"),
        }
        lines = (f"  {name + ':':<8}{value}" for name, value in rows.items() if value is not None)
        echo("Node:" if is_node else "Service:", *lines, "")
