"""``lictor config``: central configuration entries."""

from __future__ import annotations

from typing import Any

import msgspec

from lictor import phrases
from lictor.cli.api.entry_review import allow_dead_ends_flag, check_entry
from lictor.cli.api.settings import Http
from lictor.cli.console.documents import as_entry, parse_either
from lictor.cli.console.flags import BOOL, TEXT, UINT, flag
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.errors import NotFound, PermissionDenied, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

from .base import Group
from .history.entries import CONFIG_COMMANDS

config = Group(
    "config",
    help="""
    Manages configuration entries: service and proxy defaults, routing, gateways
    and intentions.

    $ lictor config write web.hcl
    $ lictor config read -kind=service-defaults -name=web
    $ lictor config list -kind=service-resolver
    """,
)

for _command in CONFIG_COMMANDS:
    config.add_command(_command)


class Named(msgspec.Struct, frozen=True, rename="pascal"):
    """The fields that every entry has."""

    kind: str
    name: str = ""


@config.command(
    "write", usage="[options] FILE", max_args=1, http=Http.SERVER, summary="Write an entry"
)
@flag("-cas", BOOL, "Write only if the entry is still at -modify-index.")
@flag("-modify-index", UINT, "The ModifyIndex that -cas expects; 0 for a new entry.", default=0)
@allow_dead_ends_flag
def write(
    agent: HTTPClient, args: tuple[str, ...], cas: bool, modify_index: int, allow_dead_ends: bool
) -> None:
    """Writes a configuration entry from an HCL or JSON file, or from stdin with -.

    $ lictor config write web.hcl

    An example file:

    $ cat web.hcl
    Kind     = "service-defaults"
    Name     = "web"
    Protocol = "http"
    """
    if len(args) != 1:
        raise Failure("Error: expected one argument: the entry's file, or - for stdin")
    entry = _read_entry(args[0])
    label = _label(entry)
    kind, _, name = label.partition("/")
    index = modify_index if cas else None
    if kind == "service-resolver" and name and (live := _released_resolver(agent, label)):
        from lictor.cli.api.routing.releases import keeping_release  # here, to start faster

        entry, index = keeping_release(entry, live, index)
    review = check_entry(agent, kind, name, entry, has_consent=allow_dead_ends)
    try:
        with error_prefix(f"Error writing config entry {label}"):
            query = {"cas": None if index is None else str(index)}
            response = agent.put("/v1/config", query, body=entry)
            done = response.decode(bool)
    except Failure as failure:
        # Consul's CLI decodes the entry itself. We let the server decode it, and print the same.
        cause = failure.__cause__
        if isinstance(cause, Refused) and cause.code is ErrorCode.MALFORMED_ENTRY:
            reason = cause.body.removeprefix(phrases.MALFORMED_ENTRY)
            raise Failure(f"Error in {args[0]}: {reason}") from failure
        raise
    if not done and not cas:
        raise Failure(f"Error: {label} was not written, because it has just changed; try again")
    if not done:
        raise Failure(
            f"Error: {label} was not written, because it is not at -modify-index; read it again"
        )
    echo(f"Config entry written: {label}")
    review.finish(label, response)


def _read_entry(path: str) -> dict[str, Any]:
    failing = "Error reading the config entry"
    text = read_text_file(path, failing=failing)
    try:
        entry: dict[str, Any] = as_entry(parse_either(text))
    except ValueError as error:
        raise Failure(f"Error in {path}: {error}") from error
    return entry


def _released_resolver(agent: HTTPClient, label: str) -> dict[str, Any] | None:
    """The stored resolver ``label``, if ``lictor rollout`` may have written to it."""
    with error_prefix(f"Error writing config entry {label}"):
        try:
            live = agent.get(f"/v1/config/{label}", {"durations": "text"}).decode(dict[str, Any])
        except NotFound, PermissionDenied:  # the write names the permission that it needs
            return None
    return live if live.get("Meta") else None


def _label(entry: dict[str, Any]) -> str:
    named = {key.lower(): value for key, value in entry.items()}
    kind, name = named.get("kind"), named.get("name", "")
    if not isinstance(kind, str):
        raise Failure('Error: the entry needs a Kind, such as Kind = "service-defaults"')
    name = name or {"mesh": "mesh", "proxy-defaults": "global"}.get(kind, "")  # their only entry
    return f"{kind}/{name}"


@config.command("read", http=Http.SERVER, summary="Print an entry")
@flag("-kind", TEXT, "The kind of the entry.", default="")
@flag("-name", TEXT, "The name of the entry.", default="")
@format_flag
def read(agent: HTTPClient, kind: str, name: str, format: str) -> None:
    """Prints a configuration entry, as JSON.

    $ lictor config read -kind=service-defaults -name=web
    """
    wants_json(format)  # the output is always JSON; this only validates the flag
    _needs(kind, name)
    with error_prefix(f"Error reading config entry {kind}/{name}"):
        entry = agent.get(f"/v1/config/{kind}/{name}", {"durations": "text"}).decode(dict[str, Any])
    echo_data(
        to_json(
            {key: value for key, value in entry.items() if value not in ("", None) or key == "Name"}
        )
    )


def _needs(kind: str, name: str) -> None:
    if not kind:
        raise Failure("Error: -kind is required, such as -kind=service-defaults")
    if not name:
        raise Failure("Error: -name is required")


@config.command("list", http=Http.SERVER, summary="List the entries of a kind")
@flag("-kind", TEXT, "The kind of the entries.", default="")
@flag("-filter", TEXT, "Only entries that match this filter expression.", default="")
@format_flag
def list_(agent: HTTPClient, kind: str, filter: str, format: str) -> None:
    """Lists the names of the entries of a kind, one per line.

    $ lictor config list -kind=service-defaults
    """
    as_json = wants_json(format)
    if not kind:
        raise Failure("Error: -kind is required, such as -kind=service-defaults")
    with error_prefix(f"Error listing the {kind} entries"):
        answer = agent.get(f"/v1/config/{kind}", {"filter": filter or None, "durations": "text"})
        entries = answer.decode(list[Named])
    if as_json:
        echo_data(to_json(answer.value()))
        return
    for entry in entries:
        echo(entry.name)


@config.command("delete", http=Http.SERVER, summary="Delete an entry")
@flag("-kind", TEXT, "The kind of the entry.", default="")
@flag("-name", TEXT, "The name of the entry.", default="")
@flag("-filename", TEXT, "A file with the entry, instead of -kind and -name.", default="")
@flag("-cas", BOOL, "Delete only if the entry is still at -modify-index.")
@flag("-modify-index", UINT, "The ModifyIndex that -cas expects.", default=0)
@allow_dead_ends_flag
def delete(
    agent: HTTPClient,
    kind: str,
    name: str,
    filename: str,
    cas: bool,
    modify_index: int,
    allow_dead_ends: bool,
) -> None:
    """Deletes a configuration entry. Deleting a missing entry is not an error.

    $ lictor config delete -kind=service-defaults -name=web
    """
    if filename:
        if kind or name:
            raise Failure("Error: -filename names the entry, so leave out -kind and -name")
        kind, _, name = _label(_read_entry(filename)).partition("/")
    _needs(kind, name)
    if cas and not modify_index:
        raise Failure("Error: -cas needs the entry's current index in -modify-index")
    if modify_index and not cas:
        raise Failure("Error: -modify-index has no effect unless you add -cas")
    review = check_entry(agent, kind, name, None, has_consent=allow_dead_ends)
    with error_prefix(f"Error deleting config entry {kind}/{name}"):
        query = {"cas": str(modify_index) if cas else None}
        answer = agent.delete(f"/v1/config/{kind}/{name}", query)
        # Consul 1.8 always responds with {}.
        done = not cas or answer.value() is not False
    if not done:
        raise Failure(
            f"Error: {kind}/{name} was not deleted, because it is not at -modify-index; read it "
            "again"
        )
    echo(f"Config entry deleted: {kind}/{name}")
    review.finish()
