"""``history``, ``diff``, ``rollback`` and ``purge`` of config entries."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from lictor.cli.api import entry_review
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.diff import diff_lines, echo_diff
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

from .shared import (
    CHANGED,
    DISKS_CLEARED,
    HISTORY,
    before_last,
    from_flag,
    limit_flag,
    not_written,
    print_revisions,
    read_revisions,
    required,
    rollback_flags,
)

HIDDEN: Final = "<hidden>"


def _entry_flags(function: Callable[..., Any]) -> Callable[..., Any]:
    kind = flag("-kind", TEXT, "The kind of the entry.", default="")
    return kind(flag("-name", TEXT, "The name of the entry.", default="")(function))


@command("history", http=Http.SERVER, summary="List an entry's revisions")
@_entry_flags
@limit_flag
def entry_history(agent: HTTPClient, kind: str, name: str, limit: int, format: str) -> None:
    """Lists who changed a configuration entry, and when.

    $ lictor config history -kind=service-router -name=web
    """
    as_json = wants_json(format)
    print_revisions(read_revisions(agent, _entry(kind, name), limit), as_json=as_json)


@command("diff", http=Http.SERVER, summary="Compare an entry with its past")
@_entry_flags
@from_flag
@format_flag
def entry_diff(agent: HTTPClient, kind: str, name: str, format: str, from_: str) -> None:
    """Prints the last change of a configuration entry, or all that changed since -from.

    $ lictor config diff -kind=service-router -name=web
    """
    as_json, path = wants_json(format), _entry(kind, name)
    past = _read_entry(agent, path, from_ or before_last(agent, path))
    current = _read_entry(agent, path)
    if as_json:
        echo_data(to_json({"Past": past, "Current": current}))
    else:
        echo_diff(diff_lines(_content(past), _content(current)))


@command("rollback", http=Http.SERVER, summary="Restore an entry's past content")
@_entry_flags
@rollback_flags
@entry_review.allow_dead_ends_flag
def entry_rollback(
    agent: HTTPClient,
    kind: str,
    name: str,
    to: str,
    dry_run: bool,
    modify_index: int,
    allow_dead_ends: bool,
) -> None:
    """Writes a configuration entry as it was at -to, or deletes it if it did not exist then.

    The write uses check-and-set, and is validated like any other. Intentions get
    their IDs and metadata back.

    $ lictor config rollback -kind=service-intentions -name=db -to=1042
    """
    path = _entry(kind, name)
    past, current = _read_entry(agent, path, required(to, "-to")), _read_entry(agent, path)
    lines = diff_lines(_content(current), _content(past))
    echo_diff(lines)
    if past and HIDDEN in (past.get("PrivateKey"), past.get("Certificate"), _local_jwks(past)):
        raise Failure("Error! That revision has a private key, which needs acl:write to restore")
    index = current.get("ModifyIndex", 0) if current else 0
    if dry_run and lines:
        entry_review.dry_run(agent, kind, name, past).preview()
    if dry_run or not lines:
        echo(not_written(int(bool(lines)), str(index)))
        return
    review = entry_review.check_entry(agent, kind, name, past, has_consent=allow_dead_ends)
    query = {"cas": str(min(modify_index or index, index))}
    with error_prefix("Error rolling back"):
        done = agent.put(f"/v1/lictor/rollback/{path}", query | {"to": to})
        if not done.decode(bool):
            raise Failure(CHANGED)
    echo(f"Config entry rolled back: {kind}/{name}")
    review.finish(f"{kind}/{name}", done)


@command("purge", http=Http.SERVER, summary="Erase an entry's past revisions")
@_entry_flags
def entry_purge(agent: HTTPClient, kind: str, name: str) -> None:
    """Erases every past revision of an entry, and within a minute from the servers' disks.

    The current entry stays, so replace or delete a leaked key first. Saved snapshots
    keep it. Each datacenter has its own history: run this in every one.

    $ lictor config purge -kind=inline-certificate -name=shop
    """
    path = _entry(kind, name)
    with error_prefix("Error purging"):
        count = agent.delete(f"{HISTORY}/{path}").decode(int)
    if not count:
        raise Failure(
            f"Error! The history has no past revision of {kind}/{name}; a current entry is not "
            f"purged. {DISKS_CLEARED}"
        )
    echo(f"Success! Past revisions purged in one datacenter: {count}")


CONFIG_COMMANDS: Final = (entry_history, entry_diff, entry_rollback, entry_purge)


def _entry(kind: str, name: str) -> str:
    return f"config/{required(kind, '-kind')}/{required(name, '-name')}"


def _read_entry(agent: HTTPClient, path: str, at: str = "") -> dict[str, Any] | None:
    with error_prefix("Error reading the config entry"):
        try:
            return agent.get(f"/v1/{path}", {"at": at or None, "durations": "text"}).decode(
                dict[str, Any]
            )
        except Refused as refused:
            if refused.status == 404:
                return None
            raise


def _local_jwks(entry: dict[str, Any]) -> object:
    return ((entry.get("JSONWebKeySet") or {}).get("Local") or {}).get("JWKS")


def _content(entry: dict[str, Any] | None) -> bytes | None:
    if entry is None:
        return None
    fields = {
        key: value for key, value in entry.items() if not key.endswith("Index") and key != "Status"
    }
    return f"{to_json(fields, indent=2)}\n".encode()
