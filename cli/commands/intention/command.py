"""``lictor intention``."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec

from lictor.cli.api.intentions import (
    INTENTIONS,
    Intention,
    all_intentions,
    between,
    find,
    refuse_duplicate,
    remove,
    remove_by_id,
    write,
)
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.columns import columns
from lictor.cli.console.documents import as_struct, parse_json
from lictor.cli.console.flags import BOOL, MANY, PAIR, TEXT, flag
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.errors import AgentError, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, Silent, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data

from .explain import explain
from .plan import plan
from .suggest import suggest

NONE_FOUND: Final = 2
"""The exit code of ``intention list`` when there is nothing to list, and of a failed check."""


intention = Group(
    "intention",
    help="""
    Manages intentions, which allow or deny connections between services. The
    matching intention with the highest precedence decides; if none matches, the
    default policy does.

    Allow web to connect to db, and check the result:

    $ lictor intention create -allow web db
    $ lictor intention check web db

    List the intentions that apply to db, in evaluation order:

    $ lictor intention match db
    """,
)
intention.add_command(explain)
intention.add_command(plan)
intention.add_command(suggest)


@intention.command(
    "create",
    usage="[options] SRC DST",
    max_args=MANY,
    http=Http.SERVER,
    summary="Create an intention",
)
@flag("-allow", BOOL, "Allow the connection. This is the default.")
@flag("-deny", BOOL, "Deny the connection.")
@flag("-file", BOOL, "The arguments are JSON files, one intention in each.")
@flag("-meta", PAIR, "Metadata to store, as key=value. May be repeated.", multiple=True)
@flag("-description", TEXT, "A description of the intention.", default="")
@flag("-replace", BOOL, "Replace an existing intention between the two services.")
def create(
    agent: HTTPClient,
    args: tuple[str, ...],
    allow: bool,
    deny: bool,
    file: bool,
    meta: tuple[tuple[str, str], ...],
    description: str,
    replace: bool,
) -> None:
    """Creates an intention that allows or denies connections from SRC to DST.

    The name "*" matches every service.

    $ lictor intention create web db
    $ lictor intention create -deny '*' db

    Replace an existing intention:

    $ lictor intention create -replace -deny web db
    """
    if allow and deny:
        raise Failure("Error: -allow and -deny exclude each other")
    if file:
        if not args:
            raise Failure("Error: -file needs at least one file")
        intentions = [_from_file(path) for path in args]
        if (allow or deny) and any(
            one.action != ("deny" if deny else "allow") for one in intentions
        ):
            raise Failure("Error: with -file, the action is the file's; -allow or -deny differs")
    elif len(args) != 2:
        raise Failure("Error: expected the two arguments SRC DST")
    else:
        action = "deny" if deny else "allow"
        intentions = [between(*args, action=action, meta=dict(meta), description=description)]
    for one in intentions:
        failing = f"Error finding the intention {one.source} => {one.destination} for -replace"
        with error_prefix(failing if replace else f'Error creating intention "{one.sentence}"'):
            there = all_intentions(agent)
        existing = find(there, one) if replace else None
        with error_prefix(f'Error creating intention "{one.sentence}"'):
            if existing is None:
                refuse_duplicate(there, one)
            write(agent, one, existing)
        if existing is None:
            echo(f"Created: {one.sentence}")
        elif lost := [it for it in existing.permissions or () if it not in (one.permissions or ())]:
            pair = f"{one.source} => {one.destination}"
            echo(f"Warning: the update removed {len(lost)} L7 permission(s) of {pair}", err=True)


_SET_BY_SERVERS = ("UpdatedAt", "Hash", "CreateIndex", "ModifyIndex", "DefaultAddr", "DefaultPort")
"""Other fields of an intention that was saved from the API."""


def _from_file(path: str) -> Intention:
    text = read_text_file(path, failing="Error")
    try:
        return as_struct(parse_json(text), Intention, ignoring=_SET_BY_SERVERS)
    except ValueError as error:
        raise Failure(f"Error: {path}: {error}") from error


def _look_up(agent: HTTPClient, source: str, destination: str) -> Intention:
    intention = between(source, destination, action="", meta={}, description="")
    with error_prefix("Error"):
        found = find(all_intentions(agent), intention)
    if found is None:
        raise Failure(
            f"Error: intention {source} => {destination} not found; see `lictor intention list`"
        )
    return found


@intention.command(
    "get",
    usage="[options] SRC DST, or ID",
    max_args=2,
    http=Http.SERVER,
    summary="Show an intention",
)
@format_flag
def get(agent: HTTPClient, args: tuple[str, ...], format: str) -> None:
    """Prints the intention between two services, or the one with an ID.

    $ lictor intention get web db
    """
    as_json = wants_json(format)
    if len(args) not in {1, 2}:
        raise Failure("Error: expected the arguments SRC DST, or an intention's ID")
    if len(args) == 2:
        found = _look_up(agent, *args)
    else:
        try:
            found = agent.get(f"{INTENTIONS}/{args[0]}").decode(Intention)
        except AgentError as error:
            raise Failure(f"Error reading the intention: {error}") from error
    if as_json:
        echo_data(to_json(msgspec.to_builtins(found)))
        return
    echo_block(columns(_facts(found)))
    if found.permissions:
        echo("Permissions:")
        echo_data(to_json(found.permissions))


def _facts(one: Intention) -> list[list[str]]:
    facts = [["Source:", one.source], ["Destination:", one.destination]]
    if not one.permissions:
        facts.append(["Action:", one.action])
    if one.id:
        facts.append(["ID:", one.id])
    if one.description:
        facts.append(["Description:", one.description])
    facts += [[f"Meta[{key}]:", value] for key, value in sorted((one.meta or {}).items())]
    if one.created_at:
        facts.append(["Created At:", _weekday_form(one.created_at)])
    return facts


def _weekday_form(instant: str) -> str:
    """An RFC 3339 timestamp in RFC 850 format: ``Monday, 23-Nov-26 05:13:45 UTC``."""
    with parsing_response():
        moment = datetime.fromisoformat(instant).astimezone(UTC)
    return moment.strftime("%A, %d-%b-%y %H:%M:%S UTC")


@intention.command(
    "check",
    usage="[options] SRC DST",
    max_args=2,
    misuse_code=NONE_FOUND,
    http=Http.SERVER,
    summary="Check whether a connection is allowed",
)
@format_flag
def check(agent: HTTPClient, args: tuple[str, ...], format: str) -> int:
    """Checks whether SRC may connect to DST.

    Prints Allowed and exits 0, or prints Denied and exits 1. Exits 2 on an error.

    $ lictor intention check web db && deploy
    """
    as_json = wants_json(format)
    if len(args) != 2:
        raise Failure("Error: expected the two arguments SRC DST", code=NONE_FOUND)
    query = {"source": args[0], "destination": args[1], "source-type": "consul"}
    with error_prefix("Error evaluating the intentions", code=NONE_FOUND), parsing_response():
        allowed = agent.get(f"{INTENTIONS}/check", query).decode(dict[str, bool])["Allowed"]
    if as_json:
        echo_data(to_json({"Allowed": allowed}))
    else:
        echo("Allowed" if allowed else "Denied")
    return 0 if allowed else 1


@intention.command(
    "match",
    usage="[options] NAME",
    max_args=1,
    http=Http.SERVER,
    summary="List a service's intentions",
)
@flag("-destination", BOOL, "Intentions that have NAME as destination. This is the default.")
@flag("-source", BOOL, "Intentions that have NAME as source.")
@format_flag
def match(
    agent: HTTPClient, args: tuple[str, ...], destination: bool, source: bool, format: str
) -> None:
    """Lists the intentions that apply to a service, in evaluation order.

    The first that matches a connection decides.

    $ lictor intention match db
    $ lictor intention match -source web
    """
    as_json = wants_json(format)
    if len(args) != 1:
        raise Failure("Error: expected one argument, the service's NAME")
    if source and destination:
        raise Failure("Error: -source and -destination exclude each other")
    query = {"by": "source" if source else "destination", "name": args[0]}
    with error_prefix("Error listing the service's intentions"):
        answer = agent.get(f"{INTENTIONS}/match", query)
        matched = answer.decode(dict[str, list[Intention] | None])
    if as_json:
        echo_data(to_json(answer.value()))
        return
    for one in matched.get(args[0]) or ():
        echo(one.sentence)


@intention.command("list", http=Http.SERVER, summary="List all intentions")
@format_flag
def list_(agent: HTTPClient, format: str) -> None:
    """Lists all intentions, highest precedence first. Exits 2 if there are none.

    $ lictor intention list
    """
    as_json = wants_json(format)
    with error_prefix("Error listing intentions"):
        answer = agent.get(INTENTIONS)
        found = answer.decode(list[Intention])
    if as_json:
        echo_data(to_json(answer.value()))
        return
    if not found:
        echo("Found no intentions; the default policy decides.", err=True)
        raise Silent(code=NONE_FOUND)
    head = ["ID", "Source", "Action", "Destination", "Precedence"]
    rows = [
        [one.id, one.source, one.decision, one.destination, str(one.precedence)] for one in found
    ]
    echo_block(columns([head, *rows]))


@intention.command(
    "delete",
    usage="[options] SRC DST, or ID",
    max_args=2,
    http=Http.SERVER,
    summary="Delete an intention",
)
def delete(agent: HTTPClient, args: tuple[str, ...]) -> None:
    """Deletes the intention between two services, or the one with an ID.

    $ lictor intention delete web db
    """
    if len(args) not in {1, 2}:
        raise Failure("Error: expected the arguments SRC DST, or an intention's ID")
    if len(args) == 2:
        found = _look_up(agent, *args)
        with error_prefix("Error"):
            remove(agent, found)
    else:
        with error_prefix("Error reading the intention"):
            remove_by_id(agent, args[0])
    echo("Intention deleted.")
