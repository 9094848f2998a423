"""``lictor kv deleted`` and ``lictor kv undelete``."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, UINT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.plurals import counted
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data

from .key_requests import echo_gap, key_argument, read_pages, recurse_flag, recursing
from .shared import limit_flag

UNDELETE: Final = "/v1/lictor/undelete/kv"
EXIT_STILL_MISSING: Final = 2

REASONS: Final = {
    "written": "it was written after the delete",
    "deleted-again": "it was written and deleted again; undo that delete",
    "excluded": "it is in history.exclude",
    "dropped": "its value is no longer in the history",
    "purged": "its value was purged",
}


class SkippedKey(msgspec.Struct, frozen=True, rename="pascal"):
    """A deleted key that stays as it is."""

    key: str
    reason: str


class Undelete(msgspec.Struct, frozen=True, rename="pascal"):
    """What undoing the delete at ``index`` does."""

    index: int
    restored: tuple[str, ...]
    skipped: tuple[SkippedKey, ...]
    denied: int
    incomplete: bool
    other_parts: tuple[int, ...]

    @property
    def missing(self) -> int:
        """How many keys are known to stay deleted."""
        return self.denied + sum(each.reason not in {"present", "written"} for each in self.skipped)


@command(
    "deleted", usage="[options] [PREFIX]", max_args=1, http=Http.SERVER, summary="List deleted keys"
)
@limit_flag
def key_deleted(agent: HTTPClient, args: tuple[str, ...], limit: int, format: str) -> None:
    """Lists each delete whose keys below a prefix are still missing.

    "lictor kv undelete -index=INDEX" undoes one. With -format=json, Deletes has these
    rows, and Changes has a row for each key.

    $ lictor kv deleted app/
    """
    as_json = wants_json(format)
    deletes = read_pages(agent, "deletes", args, limit)
    if as_json:
        keys = read_pages(agent, "deleted", args, limit).rows
        found = {"Deletes": deletes.rows, "Changes": keys, "CompleteAfter": deletes.complete_after}
        echo_data(to_json(found))
        return
    names = ("Index", "Time", "Accessor", "Count", "Key", "PreviousIndex")
    echo_block(columns([names, *([_cell(row, name) for name in names] for row in deletes.rows)]))
    echo_gap(deletes)


def _cell(row: dict[str, Any], name: str) -> str:
    if name == "Key":
        return f"{row['Prefix']}{'*' if row['Count'] > 1 else ''}"
    return str(row.get(name) or "-")


@command("undelete", usage="[options] [KEY]", max_args=1, http=Http.SERVER, summary="Undo a delete")
@flag("-index", UINT, 'The delete to undo, from "lictor kv deleted". By default the latest.')
@flag("-dry-run", BOOL, "Print what would return, and write nothing.")
@recurse_flag
@format_flag
def key_undelete(
    agent: HTTPClient,
    args: tuple[str, ...],
    index: int | None,
    dry_run: bool,
    recurse: bool,
    format: str,
) -> None:
    """Brings back the keys that one delete removed, and changes no other key.

    Keys return with their values and flags, without locks. A key that was written
    since stays as it is. The command names each key that it cannot bring back,
    restores the rest, and then exits with 2. It is safe to repeat.

    Undo the latest delete of a key, or of keys below a prefix:

        $ lictor kv undelete app/config
        $ lictor kv undelete -recurse app/

    Undo a delete that "lictor kv deleted" lists:

        $ lictor kv undelete -index=1042
    """
    as_json = wants_json(format)
    if index is not None and not args:
        args, recurse = ("",), True
    path = f"{UNDELETE}/{key_argument(args, recurse=recurse)}"
    query = recursing(recurse=recurse) | ({} if index is None else {"deleted-at": str(index)})
    with error_prefix("Error undoing the delete"):
        try:
            response = agent.get(path, query) if dry_run else agent.put(path, query)
        except Refused as refused:
            if refused.status != 404 or recurse:
                raise
            raise Failure(f"{refused}; for the keys below a prefix, add -recurse") from refused
        done = response.decode(Undelete)
    if as_json:
        echo_data(to_json(response.value()))
    else:
        _print_undelete(done, dry_run=dry_run)
    warnings = []
    if done.missing:
        warnings.append(f"Warning: {counted(done.missing, 'key')} cannot be brought back")
    if done.other_parts:
        indexes = ", ".join(map(str, done.other_parts))
        warnings.append(
            "Warning: the history may have recorded this delete in parts, and keys of these are "
            f"still missing: {indexes}. Repeat the command with -index for each."
        )
    if warnings:
        raise Failure(*warnings, code=EXIT_STILL_MISSING)


def _print_undelete(done: Undelete, *, dry_run: bool) -> None:
    """The skipped keys come last, where a long list does not hide them."""
    skipped = [each for each in done.skipped if each.reason != "present"]
    echo(*(f"restore {key}" for key in done.restored))
    echo(*(f"skip {each.key}: {REASONS.get(each.reason, each.reason)}" for each in skipped))
    if done.denied:
        echo(f"skip {counted(done.denied, 'key')} that this token may not write")
    if present := len(done.skipped) - len(skipped):
        echo(f"Already back: {counted(present, 'key')}")
    if done.incomplete:
        echo("The delete may have removed other keys, of which the history has no record.")
    keys, delete = counted(len(done.restored), "key"), f"the delete at index {done.index}"
    if not done.restored:
        echo(f"Nothing was restored from {delete}.")
    elif dry_run:
        echo(f"Dry run. To restore {keys}, replace -dry-run by -index={done.index}.")
    else:
        echo(f"Success! Restored {keys} from {delete}")
