"""``history``, ``diff``, ``rollback`` and ``purge`` of keys and entries; health timelines."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from lictor.cli.api import intention_plan
from lictor.cli.api.keys import Entry
from lictor.cli.api.routing.guard import allow_dead_ends_flag, check_entry
from lictor.cli.api.settings import Http
from lictor.cli.api.write_warnings import echo_warnings
from lictor.cli.console.columns import columns
from lictor.cli.console.diff import diff_lines, echo_diff
from lictor.cli.console.flags import BOOL, TEXT, UINT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.core.response import Response
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import as_text, echo, echo_block, echo_data, echo_styled

from .base import command

HISTORY: Final = "/v1/lictor/history"
ROLLBACK: Final = "/v1/lictor/rollback/kv"
CHANGED: Final = "Error! It has changed meanwhile; nothing was rolled back"
DISKS_CLEARED: Final = "Older values are still cleared from the servers' disks"
HIDDEN: Final = "<hidden>"
MOMENT: Final = "an index or an RFC 3339 time"
MAX_PAGE: Final = 1000
MAX_SHOWN: Final = 60
"""Characters of a value in a table."""


class Revision(msgspec.Struct, frozen=True, rename="pascal"):
    """One write of a key or an entry."""

    index: int
    time: str
    accessor: str
    action: str
    purged: bool = False
    kv: Entry | None = msgspec.field(name="KV", default=None)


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


def _limit_flag(function: Callable[..., Any]) -> Callable[..., Any]:
    return flag("-limit", UINT, "The number of rows, newest first.", default=100)(
        format_flag(function)
    )


def _rollback_flags(function: Callable[..., Any]) -> Callable[..., Any]:
    to = flag("-to", TEXT, f"Where to go back to: {MOMENT}.", default="")
    dry_run = flag("-dry-run", BOOL, "Print what would change, and write nothing.")
    index = flag("-modify-index", UINT, "Refuse if it changed after this index.", default=0)
    return to(dry_run(index(function)))


def _entry_flags(function: Callable[..., Any]) -> Callable[..., Any]:
    kind = flag("-kind", TEXT, "The kind of the entry.", default="")
    return kind(flag("-name", TEXT, "The name of the entry.", default="")(function))


_from_flag: Final = flag(
    "-from", TEXT, f"Compare with {MOMENT}, not with the previous revision.", default=""
)
_recurse_flag: Final = flag("-recurse", BOOL, "KEY is a prefix.")


@command(
    "history", usage="[options] KEY", max_args=1, http=Http.SERVER, summary="List a key's revisions"
)
@_limit_flag
def key_history(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists who changed a key, when, and to what. The index works for -to and -from.

    $ lictor kv history app/config
    """
    as_json = wants_json(format)
    _print_revisions(_revisions(agent, f"kv/{_key(args)}", limit), as_json=as_json)


@command(
    "timeline",
    usage="[options] [PREFIX]",
    max_args=1,
    http=Http.SERVER,
    summary="List a folder's changes",
)
@_limit_flag
def key_timeline(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists who changed which key below a prefix, and when, without the values.

    $ lictor kv timeline app/
    """
    _print_events(agent, "folder", args, limit, as_json=wants_json(format))


@command(
    "deleted", usage="[options] [PREFIX]", max_args=1, http=Http.SERVER, summary="List deleted keys"
)
@_limit_flag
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
@_from_flag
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
    response, plan = _plan(agent, key, since or _before_last(agent, f"kv/{key}"), recurse=recurse)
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
@_rollback_flags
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
    response, plan = _plan(agent, key, _required(to, "-to"), recurse=recurse)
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
        echo(_not_written(count, response.index))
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


@command("history", http=Http.SERVER, summary="List an entry's revisions")
@_entry_flags
@_limit_flag
def entry_history(agent: HTTPClient, kind: str, name: str, limit: int, format: str) -> None:
    """Lists who changed a configuration entry, and when.

    $ lictor config history -kind=service-router -name=web
    """
    as_json = wants_json(format)
    _print_revisions(_revisions(agent, _entry(kind, name), limit), as_json=as_json)


@command("diff", http=Http.SERVER, summary="Compare an entry with its past")
@_entry_flags
@_from_flag
@format_flag
def entry_diff(agent: HTTPClient, kind: str, name: str, format: str, from_: str) -> None:
    """Prints the last change of a configuration entry, or all that changed since -from.

    $ lictor config diff -kind=service-router -name=web
    """
    as_json, path = wants_json(format), _entry(kind, name)
    past = _read_entry(agent, path, from_ or _before_last(agent, path))
    current = _read_entry(agent, path)
    if as_json:
        echo_data(to_json({"Past": past, "Current": current}))
    else:
        echo_diff(diff_lines(_content(past), _content(current)))


@command("rollback", http=Http.SERVER, summary="Restore an entry's past content")
@_entry_flags
@_rollback_flags
@allow_dead_ends_flag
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
    past, current = _read_entry(agent, path, _required(to, "-to")), _read_entry(agent, path)
    lines = diff_lines(_content(current), _content(past))
    echo_diff(lines)
    if past and HIDDEN in (past.get("PrivateKey"), past.get("Certificate"), _local_jwks(past)):
        raise Failure("Error! That revision has a private key, which needs acl:write to restore")
    index = current.get("ModifyIndex", 0) if current else 0
    if lines:
        check_entry(agent, kind, name, past, is_allowed=allow_dead_ends or dry_run)
    if dry_run and lines and kind == intention_plan.KIND:
        intention_plan.warn_of_denials(agent, {name: past}, is_written=False)
    if dry_run or not lines:
        echo(_not_written(int(bool(lines)), str(index)))
        return
    query = {"cas": str(min(modify_index or index, index))}
    with error_prefix("Error rolling back"):
        done = agent.put(f"/v1/lictor/rollback/{path}", query | {"to": to})
        if not done.decode(bool):
            raise Failure(CHANGED)
    echo(f"Config entry rolled back: {kind}/{name}")
    echo_warnings(f"{kind}/{name}", done)
    if kind == intention_plan.KIND:
        intention_plan.warn_of_denials(agent, {name: current})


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


@command(
    "timeline",
    usage="[options] SERVICE",
    max_args=1,
    http=Http.SERVER,
    summary="List a service's health changes",
)
@_limit_flag
def timeline(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists each change of status of a service's checks, and of those of its nodes.

    $ lictor catalog timeline web
    """
    as_json = wants_json(format)
    response = _revisions(agent, f"health/{_required(''.join(args), 'SERVICE')}", limit)
    with error_prefix("Error reading the history"):
        changes = response.decode(list[dict[str, int | str]])
    if as_json:
        echo_data(to_json(changes))
        return
    names = ("Index", "Time", "Node", "CheckID", "Previous", "Status", "Output")
    rows = [[_short(str(change.get(name) or "-")) for name in names] for change in changes]
    echo_block(columns([names, *rows]))


KV_COMMANDS: Final = (key_history, key_timeline, key_deleted, key_diff, key_rollback, key_purge)
CONFIG_COMMANDS: Final = (entry_history, entry_diff, entry_rollback, entry_purge)


def _required(value: str, name: str) -> str:
    if not value:
        raise Failure(f"Error: {name} is required")
    return value


def _key(args: tuple[str, ...], *, recurse: bool = False) -> str:
    if not args:
        raise Failure("Error: KEY is required")
    key = args[0].removeprefix("/")
    return key if recurse else _required(key, "KEY")


def _entry(kind: str, name: str) -> str:
    return f"config/{_required(kind, '-kind')}/{_required(name, '-name')}"


def _recursing(*, recurse: bool) -> dict[str, str]:
    return {"recurse": ""} if recurse else {}


def _not_written(count: int, index: str) -> str:
    if not count:
        return "Nothing to roll back."
    return f"Dry run. To apply exactly this, replace -dry-run by -modify-index={index}."


def _revisions(agent: HTTPClient, path: str, limit: int) -> Response:
    with error_prefix("Error reading the history"):
        return agent.get(f"{HISTORY}/{path}", {"limit": str(limit)})


def _before_last(agent: HTTPClient, path: str) -> str:
    """The index before the last change."""
    with error_prefix("Error reading the history"):
        found = _revisions(agent, path, 1).decode(list[Revision])
    if not found or not found[0].time:
        raise Failure(f"Error! The history has no change of {path}")
    return str(found[0].index - 1)


def _print_revisions(response: Response, *, as_json: bool) -> None:
    with error_prefix("Error reading the history"):
        found = response.decode(list[Revision])
    if as_json:
        echo_data(to_json(response.value()))
        return
    if not found:
        raise Failure("Error! It does not exist, and the history has no change of it")
    rows: list[Sequence[str]] = [
        ("Index", "Time", "Accessor", "Action", "Value" * any(r.kv or r.purged for r in found))
    ]
    for each in found:
        value = _short(as_text(each.kv.value or b"")) if each.kv else "(purged)" * each.purged
        rows.append((str(each.index), each.time or "-", each.accessor or "-", each.action, value))
    echo_block(columns(rows))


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


def _short(text: str) -> str:
    return text if len(text) <= MAX_SHOWN else f"{text[: MAX_SHOWN - 3]}..."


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
