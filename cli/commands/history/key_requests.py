"""The arguments and the paged lists that the history commands of keys share."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgspec

from lictor.cli.console.flags import BOOL, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

from .shared import HISTORY, required

MAX_PAGE: Final = 1000

recurse_flag: Final = flag("-recurse", BOOL, "KEY is a prefix.")


class Page(msgspec.Struct, frozen=True, rename="pascal"):
    """A page of the changes, or of the deletes, below a prefix."""

    next: str
    complete_after: int
    changes: tuple[dict[str, Any], ...] = ()
    deletes: tuple[dict[str, Any], ...] = ()


class Rows(NamedTuple):
    """The rows of several pages, newest first."""

    rows: list[dict[str, Any]]
    complete_after: int
    has_more: bool


def key_argument(args: tuple[str, ...], *, recurse: bool = False) -> str:
    """The argument KEY, which may be empty if it is a prefix."""
    if not args:
        raise Failure("Error: KEY is required")
    key = args[0].removeprefix("/")
    return key if recurse else required(key, "KEY")


def recursing(*, recurse: bool) -> dict[str, str]:
    """The query parameter for ``-recurse``."""
    return {"recurse": ""} if recurse else {}


def read_pages(agent: HTTPClient, route: str, args: tuple[str, ...], limit: int) -> Rows:
    """The first ``limit`` rows of a list below the argument PREFIX."""
    path = f"{HISTORY}/{route}/{key_argument(args or ('',), recurse=True)}"
    rows: list[dict[str, Any]] = []
    cursor = None
    while True:
        query = {"limit": str(min(limit - len(rows), MAX_PAGE)), "page": cursor}
        with error_prefix("Error reading the history"):
            page = agent.get(path, query).decode(Page)
        rows += page.changes or page.deletes
        if not (cursor := page.next) or len(rows) >= limit:
            return Rows(rows, page.complete_after, has_more=bool(cursor))


def echo_gap(found: Rows) -> None:
    """Print where the history ends, if the rows reach that far."""
    if not found.has_more or found.rows[-1]["Index"] <= found.complete_after:
        echo(f"Changes up to index {found.complete_after} may be missing.")
