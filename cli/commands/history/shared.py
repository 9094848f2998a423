"""The flags, requests and tables that the history commands share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from lictor.cli.api.keys import Entry
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, TEXT, UINT, flag
from lictor.cli.console.formats import format_flag
from lictor.client.core.response import Response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import as_text, echo_block, echo_data

HISTORY: Final = "/v1/lictor/history"
CHANGED: Final = "Error! It has changed meanwhile; nothing was rolled back"
DISKS_CLEARED: Final = "Older values are still cleared from the servers' disks"
MOMENT: Final = "an index or an RFC 3339 time"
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


def limit_flag(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``-limit`` and ``-format``."""
    return flag("-limit", UINT, "The number of rows, newest first.", default=100)(
        format_flag(function)
    )


def rollback_flags(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``-to``, ``-dry-run`` and ``-modify-index``."""
    to = flag("-to", TEXT, f"Where to go back to: {MOMENT}.", default="")
    dry_run = flag("-dry-run", BOOL, "Print what would change, and write nothing.")
    index = flag("-modify-index", UINT, "Refuse if it changed after this index.", default=0)
    return to(dry_run(index(function)))


from_flag: Final = flag(
    "-from", TEXT, f"Compare with {MOMENT}, not with the previous revision.", default=""
)


def required(value: str, name: str) -> str:
    """``value``, which must not be empty."""
    if not value:
        raise Failure(f"Error: {name} is required")
    return value


def not_written(count: int, index: str) -> str:
    """The last line of a rollback that writes nothing."""
    if not count:
        return "Nothing to roll back."
    return f"Dry run. To apply exactly this, replace -dry-run by -modify-index={index}."


def read_revisions(agent: HTTPClient, path: str, limit: int) -> Response:
    """The newest revisions of the object at ``path``."""
    with error_prefix("Error reading the history"):
        return agent.get(f"{HISTORY}/{path}", {"limit": str(limit)})


def before_last(agent: HTTPClient, path: str) -> str:
    """The index before the last change."""
    with error_prefix("Error reading the history"):
        found = read_revisions(agent, path, 1).decode(list[Revision])
    if not found or not found[0].time:
        raise Failure(f"Error! The history has no change of {path}")
    return str(found[0].index - 1)


def print_revisions(response: Response, *, as_json: bool) -> None:
    """Print a list of revisions, as a table or as JSON."""
    with error_prefix("Error reading the history"):
        found = response.decode(list[Revision])
    if as_json:
        echo_data(to_json(response.value()))
        return
    if not found:
        raise Failure("Error! It does not exist now, and the history has no change of it")
    rows: list[Sequence[str]] = [
        ("Index", "Time", "Accessor", "Action", "Value" * any(r.kv or r.purged for r in found))
    ]
    for each in found:
        value = shorten(as_text(each.kv.value or b"")) if each.kv else "(purged)" * each.purged
        rows.append((str(each.index), each.time or "-", each.accessor or "-", each.action, value))
    echo_block(columns(rows))


def shorten(text: str) -> str:
    """``text``, cut to fit a table."""
    return text if len(text) <= MAX_SHOWN else f"{text[: MAX_SHOWN - 3]}..."
