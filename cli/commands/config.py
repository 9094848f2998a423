"""``lictor config``: central configuration entries."""

from __future__ import annotations

from typing import Any

import msgspec

from lictor import phrases
from lictor.cli.api.intention_plan import warning_of_denials
from lictor.cli.api.routing.guard import allow_dead_ends_flag, check_entry
from lictor.cli.api.settings import Http
from lictor.cli.console.documents import as_entry, parse_either
from lictor.cli.console.flags import BOOL, TEXT, UINT, flag
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.errors import Refused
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

"""The prefix of the server's error for an entry that it cannot decode."""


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
    if kind == "service-resolver":
        from lictor.cli.api.routing.releases import keeping_release  # here, to start faster

        entry, index = keeping_release(agent, entry, index)
    check_entry(agent, kind, name, entry, is_allowed=allow_dead_ends)
    before = _read_before(agent, label)
    try:
        with (
            error_prefix(f"Error writing config entry {label}"),
            warning_of_denials(agent, name, kind=kind),
        ):
            query = {"cas": None if index is None else str(index)}
            done = agent.put("/v1/config", query, body=entry).decode(bool)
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
    for warning in _warnings(agent, entry, before):
        echo(f"Warning: {warning}", err=True)


def _read_entry(path: str) -> dict[str, Any]:
    failing = "Error reading the config entry"
    text = read_text_file(path, failing=failing)
    try:
        entry: dict[str, Any] = as_entry(parse_either(text))
    except ValueError as error:
        raise Failure(f"Error in {path}: {error}") from error
    return entry


def _read_before(agent: HTTPClient, label: str) -> Any:
    """What the warnings compare the entry ``label`` with."""
    from lictor.cli.api import entry_warnings  # here, so that the other commands start faster

    kind, _, name = label.partition("/")
    return entry_warnings.read_before(agent, kind, name)


def _warnings(agent: HTTPClient, document: dict[str, Any], before: object) -> list[str]:
    """The settings of a written entry that a data plane lacks, and its effects on other entries."""
    # imported here, so that the other commands start faster
    from lictor.cli.api import entry_warnings
    from lictor.connect.discovery.config_entries import TYPE_OF
    from lictor.registry.compat import mapstructure

    name = document.get("Kind") or document.get("kind", "")
    if name == "service-intentions":
        found = entry_warnings.of_permissions(agent, name, _label(document).partition("/")[2])
        if (service := _denying(document)) and (chain := entry_warnings.chain_of(agent, service)):
            found += entry_warnings.silent_callers(agent, service, chain.protocol)
        return found
    kind = TYPE_OF.get(name)
    if kind is None:
        return []
    try:
        entry = mapstructure.decode(document, kind, strict=False)
    except mapstructure.Undecodable as error:  # a newer agent has accepted it
        return [f"the settings were not checked against the data planes: {error}"]
    return entry_warnings.of_entry(agent, entry, before)


def _denying(intentions: dict[str, Any]) -> str:
    """The destination of a ``service-intentions`` entry, if the entry denies some source."""
    named = {key.lower(): value for key, value in intentions.items()}
    sources = named.get("sources") or ()
    denies = any(
        key.lower() == "action" and value == "deny"
        for source in ([sources] if isinstance(sources, dict) else sources)
        for key, value in (source or {}).items()
    )
    return str(named.get("name", "")) if denies else ""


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
    check_entry(agent, kind, name, None, is_allowed=allow_dead_ends)
    before = _read_before(agent, kind) if kind == "proxy-defaults" else None
    with (
        error_prefix(f"Error deleting config entry {kind}/{name}"),
        warning_of_denials(agent, name, kind=kind),
    ):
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
    if kind in {"proxy-defaults", "service-defaults"}:
        from lictor.cli.api import entry_warnings  # here, as above
        from lictor.connect.discovery import support

        interruptions = () if before is None else support.interruptions(before, None)
        for warning in (*interruptions, *entry_warnings.of_permissions(agent, kind, name)):
            echo(f"Warning: {warning}", err=True)
