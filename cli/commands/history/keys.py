"""``history``, ``diff``, ``rollback`` and ``purge`` of keys, and a folder's changes."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.cli.api.keys import Entry
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.diff import diff_lines, echo_diff
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.core.response import Response
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data, echo_styled

from .deletes import key_deleted, key_undelete
from .key_requests import echo_gap, key_argument, read_pages, recurse_flag, recursing
from .shared import (
    CHANGED,
    DISKS_CLEARED,
    HISTORY,
    Revision,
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


class KeyChange(msgspec.Struct, frozen=True, rename="pascal"):
    """A key that differs from its past."""

    key: str
    current: Entry | None
    restored: Entry | None
    purged: bool = False
    locked: bool = False


class KeyCoverage(msgspec.Struct, frozen=True, rename="pascal"):
    """What the history keeps of a key."""

    is_excluded: bool


class RollbackPlan(msgspec.Struct, frozen=True, rename="pascal"):
    """The keys that differ from what they were at the index ``to``."""

    to: int
    changes: tuple[KeyChange, ...]


@command(
    "history", usage="[options] KEY", max_args=1, http=Http.SERVER, summary="List a key's revisions"
)
@limit_flag
def key_history(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists who changed a key, when, and to what. The index works for -to and -from.

    $ lictor kv history app/config
    """
    as_json, key = wants_json(format), key_argument(args)
    response = read_revisions(agent, f"kv/{key}", limit)
    with error_prefix("Error reading the history"):
        found = response.decode(list[Revision])
    if not any(each.time for each in found) and _is_excluded(agent, key):
        excluded = f"{key} is in history.exclude, so the servers keep none of its past"
        if not (found or as_json):
            raise Failure(f"Error! {excluded}")
        echo(f"{excluded}.", err=True)
    print_revisions(response, as_json=as_json)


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
    as_json = wants_json(format)
    changes = read_pages(agent, "folder", args, limit)
    if as_json:
        echo_data(to_json({"Changes": changes.rows, "CompleteAfter": changes.complete_after}))
        return
    names = ("Index", "Time", "Accessor", "Action", "Key", "PreviousIndex")
    rows = ([str(each.get(name) or "-") for name in names] for each in changes.rows)
    echo_block(columns([names, *rows]))
    echo_gap(changes)


@command(
    "diff",
    usage="[options] KEY",
    max_args=1,
    http=Http.SERVER,
    summary="Compare a key with its past",
)
@from_flag
@recurse_flag
@format_flag
def key_diff(
    agent: HTTPClient, args: tuple[str, ...], recurse: bool, format: str, from_: str
) -> None:
    """Prints the last change of a key, or all that changed since -from.

    $ lictor kv diff app/config
    $ lictor kv diff -recurse -from=2026-03-01T09:00:00Z app/
    """
    as_json, key, since = wants_json(format), key_argument(args, recurse=recurse), from_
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
@recurse_flag
def key_rollback(
    agent: HTTPClient,
    args: tuple[str, ...],
    to: str,
    dry_run: bool,
    modify_index: int,
    recurse: bool,
) -> None:
    """Gives a key, or all keys below a prefix, the values that they had at -to.

    It deletes newer keys and overwrites newer values, and lists those first. To undo
    only a delete, use "lictor kv undelete". Locked keys are listed and left alone.
    It is one atomic write, which is refused if a key changes between the printed
    difference and the write.

    $ lictor kv rollback -to=1042 -recurse -dry-run app/
    """
    key = key_argument(args, recurse=recurse)
    response, plan = _plan(agent, key, required(to, "-to"), recurse=recurse)
    if not recurse and (locked := [change for change in plan.changes if change.locked]):
        raise Failure(f"Error! {key} {_holder(locked[0])}, and is not rolled back")
    if not recurse and any(change.purged for change in plan.changes):
        raise Failure(f"Error! The value of {key} at index {plan.to} was purged")
    for change in sorted(plan.changes, key=_rank):
        if change.locked:
            echo_styled(f"skip {change.key}: it {_holder(change)}", bold=True)
        else:
            _print_change(change, change.current, change.restored)
    count = sum(not (change.purged or change.locked) for change in plan.changes)
    if dry_run or not count:
        echo(not_written(count, response.index))
        return
    query = {"to": str(plan.to), "cas": str(modify_index or response.index)}
    with error_prefix("Error rolling back"):
        if not agent.put(f"{ROLLBACK}/{key}", query | recursing(recurse=recurse)).decode(bool):
            raise Failure(CHANGED)
    echo(f"Success! Keys rolled back to index {plan.to}: {count}")


@command(
    "purge",
    usage="[options] KEY",
    max_args=1,
    http=Http.SERVER,
    summary="Erase a key's past values",
)
@recurse_flag
def key_purge(agent: HTTPClient, args: tuple[str, ...], recurse: bool) -> None:
    """Erases every past value of a key, and within a minute from the servers' disks.

    The current value stays, so overwrite or delete a leaked secret first. Saved
    snapshots keep it.

    $ lictor kv delete app/password && lictor kv purge app/password
    """
    key = key_argument(args, recurse=recurse)
    with error_prefix("Error purging"):
        count = agent.delete(f"{HISTORY}/kv/{key}", recursing(recurse=recurse)).decode(int)
    if not count:
        raise Failure(
            f"Error! The history has no past value of {key}; a current value is not purged. "
            f"{DISKS_CLEARED}"
        )
    echo(f"Success! Past values purged: {count}")


KV_COMMANDS: Final = (
    key_history,
    key_timeline,
    key_deleted,
    key_undelete,
    key_diff,
    key_rollback,
    key_purge,
)


def _plan(agent: HTTPClient, key: str, to: str, *, recurse: bool) -> tuple[Response, RollbackPlan]:
    with error_prefix("Error reading the history"):
        response = agent.get(f"{ROLLBACK}/{key}", {"to": to} | recursing(recurse=recurse))
        plan = response.decode(RollbackPlan)
        if not (recurse or plan.changes) and _is_folder(agent, key):
            echo(f"There are keys below {key}, which only -recurse includes.", err=True)
        return response, plan


def _rank(change: KeyChange) -> int:
    """The order of a rollback's list: deleted, overwritten, skipped, and then created keys."""
    if change.locked or change.purged:
        return 2
    return 3 if change.current is None else 0 if change.restored is None else 1


def _holder(change: KeyChange) -> str:
    """Why a rollback skips a key. Only before format 14 does a former lock count."""
    if change.current is not None and change.current.session:
        return "is locked by a session"
    if change.restored is not None and change.restored.session:
        return "was locked at that index"
    return "belongs to a semaphore"


def _is_excluded(agent: HTTPClient, key: str) -> bool:
    """Whether the key has no history by setting. The revisions are printed even if this fails."""
    try:
        return agent.get(f"{HISTORY}/coverage/{key}").decode(KeyCoverage).is_excluded
    except AgentError as error:
        echo(f"Warning: cannot check whether {key} is in history.exclude: {error}", err=True)
        return False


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
