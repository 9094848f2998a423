"""``history``, ``diff``, ``rollback`` and ``purge`` of keys, and a folder's changes."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.cli.api.keys import Entry
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.diff import diff_lines, echo_diff
from lictor.cli.console.flags import BOOL, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.core.response import Response
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data, echo_styled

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

ROLLBACK: Final = "/v1/lictor/rollback/kv"
MAX_PAGE: Final = 1000


class KeyChange(msgspec.Struct, frozen=True, rename="pascal"):
    """A key that differs from its past."""

    key: str
    current: Entry | None
    restored: Entry | None
    purged: bool = False
    locked: bool = False


class KeyEvents(msgspec.Struct, frozen=True, rename="pascal"):
    """A page of the changes below a prefix."""

    changes: list[dict[str, int | str]]
    next: str
    complete_after: int


class RollbackPlan(msgspec.Struct, frozen=True, rename="pascal"):
    """The keys that differ from what they were at the index ``to``."""

    to: int
    changes: tuple[KeyChange, ...]


_recurse_flag: Final = flag("-recurse", BOOL, "KEY is a prefix.")


@command(
    "history", usage="[options] KEY", max_args=1, http=Http.SERVER, summary="List a key's revisions"
)
@limit_flag
def key_history(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists who changed a key, when, and to what. The index works for -to and -from.

    $ lictor kv history app/config
    """
    as_json = wants_json(format)
    print_revisions(read_revisions(agent, f"kv/{_key(args)}", limit), as_json=as_json)


@command(
    "timeline",
    usage="[options] [PREFIX]",
    max_args=1,
    http=Http.SERVER,
    summary="List a folder's changes",
)
@limit_flag
def key_timeline(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists who changed which key below a prefix, and when, without the values.

    $ lictor kv timeline app/
    """
    _print_events(agent, "folder", args, limit, as_json=wants_json(format))


@command(
    "deleted", usage="[options] [PREFIX]", max_args=1, http=Http.SERVER, summary="List deleted keys"
)
@limit_flag
def key_deleted(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists the deleted keys below a prefix. "kv rollback -to=PreviousIndex" restores one.

    $ lictor kv deleted app/
    """
    _print_events(agent, "deleted", args, limit, as_json=wants_json(format))


@command(
    "diff",
    usage="[options] KEY",
    max_args=1,
    http=Http.SERVER,
    summary="Compare a key with its past",
)
@from_flag
@_recurse_flag
@format_flag
def key_diff(
    agent: HTTPClient, args: tuple[str, ...], recurse: bool, format: str, from_: str
) -> None:
    """Prints the last change of a key, or all that changed since -from.

    $ lictor kv diff app/config
    $ lictor kv diff -recurse -from=2026-03-01T09:00:00Z app/
    """
    as_json, key, since = wants_json(format), _key(args, recurse=recurse), from_
    if recurse and not since:
        raise Failure("Error! -recurse needs -from")
    response, plan = _plan(agent, key, since or before_last(agent, f"kv/{key}"), recurse=recurse)
    if as_json:
        echo_data(to_json(response.value()))
    for change in () if as_json else plan.changes:
        _print_change(change, change.restored, change.current)


@command(
    "rollback",
    usage="[options] KEY",
    max_args=1,
    http=Http.SERVER,
    summary="Restore a key's past value",
)
@rollback_flags
@_recurse_flag
def key_rollback(
    agent: HTTPClient,
    args: tuple[str, ...],
    to: str,
    dry_run: bool,
    modify_index: int,
    recurse: bool,
) -> None:
    """Gives a key, or all keys below a prefix, the values that they had at -to.

    Keys that did not exist then are deleted. Keys that belong to the holder of a
    lock, now or then, are listed and left alone. It is one atomic write, which is
    refused if a key changes between the printed difference and the write.

    $ lictor kv rollback -to=1042 -recurse -dry-run app/
    """
    key = _key(args, recurse=recurse)
    response, plan = _plan(agent, key, required(to, "-to"), recurse=recurse)
    if not recurse and any(change.locked for change in plan.changes):
        raise Failure(f"Error! {key} belongs to the holder of a lock, and is not rolled back")
    if not recurse and any(change.purged for change in plan.changes):
        raise Failure(f"Error! The value of {key} at index {plan.to} was purged")
    for change in plan.changes:
        if change.locked:
            echo_styled(f"skip {change.key}: it belongs to the holder of a lock", bold=True)
        else:
            _print_change(change, change.current, change.restored)
    count = sum(not (change.purged or change.locked) for change in plan.changes)
    if dry_run or not count:
        echo(not_written(count, response.index))
        return
    query = {"to": str(plan.to), "cas": str(modify_index or response.index)}
    with error_prefix("Error rolling back"):
        if not agent.put(f"{ROLLBACK}/{key}", query | _recursing(recurse=recurse)).decode(bool):
            raise Failure(CHANGED)
    echo(f"Success! Keys rolled back to index {plan.to}: {count}")


@command(
    "purge",
    usage="[options] KEY",
    max_args=1,
    http=Http.SERVER,
    summary="Erase a key's past values",
)
@_recurse_flag
def key_purge(agent: HTTPClient, args: tuple[str, ...], recurse: bool) -> None:
    """Erases every past value of a key, and within a minute from the servers' disks.

    The current value stays, so overwrite or delete a leaked secret first. Saved
    snapshots keep it.

    $ lictor kv delete app/password && lictor kv purge app/password
    """
    key = _key(args, recurse=recurse)
    with error_prefix("Error purging"):
        count = agent.delete(f"{HISTORY}/kv/{key}", _recursing(recurse=recurse)).decode(int)
    if not count:
        raise Failure(
            f"Error! The history has no past value of {key}; a current value is not purged. "
            f"{DISKS_CLEARED}"
        )
    echo(f"Success! Past values purged: {count}")


KV_COMMANDS: Final = (key_history, key_timeline, key_deleted, key_diff, key_rollback, key_purge)


def _key(args: tuple[str, ...], *, recurse: bool = False) -> str:
    if not args:
        raise Failure("Error: KEY is required")
    key = args[0].removeprefix("/")
    return key if recurse else required(key, "KEY")


def _recursing(*, recurse: bool) -> dict[str, str]:
    return {"recurse": ""} if recurse else {}


def _print_events(
    agent: HTTPClient, route: str, args: tuple[str, ...], limit: int, *, as_json: bool
) -> None:
    path = f"{HISTORY}/{route}/{_key(args or ('',), recurse=True)}"
    changes: list[dict[str, int | str]] = []
    cursor = None
    while True:
        query = {"limit": str(min(limit - len(changes), MAX_PAGE)), "page": cursor}
        with error_prefix("Error reading the history"):
            page = agent.get(path, query).decode(KeyEvents)
        changes += page.changes
        if not (cursor := page.next) or len(changes) >= limit:
            break
    if as_json:
        echo_data(to_json({"Changes": changes, "CompleteAfter": page.complete_after}))
        return
    names = ("Index", "Time", "Accessor", "Action", "Key", "PreviousIndex")
    echo_block(columns([names, *([str(each[name] or "-") for name in names] for each in changes)]))
    if not cursor or int(changes[-1]["Index"]) <= page.complete_after:
        echo(f"Changes up to index {page.complete_after} may be missing.")


def _plan(agent: HTTPClient, key: str, to: str, *, recurse: bool) -> tuple[Response, RollbackPlan]:
    with error_prefix("Error reading the history"):
        response = agent.get(f"{ROLLBACK}/{key}", {"to": to} | _recursing(recurse=recurse))
        plan = response.decode(RollbackPlan)
        if not (recurse or plan.changes) and _is_folder(agent, key):
            echo(f"There are keys below {key}, which only -recurse includes.", err=True)
        return response, plan


def _is_folder(agent: HTTPClient, key: str) -> bool:
    try:
        agent.get(f"/v1/kv/{key.rstrip('/')}/", {"keys": "", "separator": "/"})
    except Refused as refused:
        if refused.status not in {403, 404}:
            raise
        return False
    return True


def _print_change(change: KeyChange, old: Entry | None, new: Entry | None) -> None:
    if change.purged:
        fate = "is not in the history" if change.locked else "was purged"
        echo_styled(f"skip {change.key}: its past value {fate}", bold=True)
        return
    echo_styled(
        f"{'update' if old and new else 'create' if new else 'delete'} {change.key}", bold=True
    )
    echo_diff(diff_lines(*(None if each is None else each.value or b"" for each in (old, new))))
    if old and new and old.flags != new.flags:
        echo(f"  flags {old.flags} -> {new.flags}")
