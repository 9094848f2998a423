"""The history of keys and config entries, and rollbacks. Consul has none of it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from .api import API, Async, Sync, operation
from .config_entries import entry_path, read_entry
from .kv import Moment, key_path, moment
from .records import ConfigEntry, Entry, KeyChange, Record, Revision, Undelete, config_entry
from .requests import Read, convert, get, switch, write
from .response import Response
from .steps import Steps

HISTORY: Final = "/v1/lictor/history"
ROLLBACK: Final = "/v1/lictor/rollback"


class Difference(Record, frozen=True, kw_only=True):
    """The keys that differ from what they were at the index ``to``."""

    to: int
    changes: tuple[KeyChange, ...] = ()
    index: int = 0
    """The ``cas`` of a rollback that makes exactly these changes."""


class _Write(Record, frozen=True):
    index: int
    time: str = ""
    accessor: str = ""
    action: str = ""
    purged: bool = False


def _revisions[T](
    path: str, limit: int, field: str, content: Callable[[Any], T]
) -> Steps[list[Revision[T]]]:
    def revision(row: dict[str, Any]) -> Revision[T]:
        it = convert(row, _Write)
        entry = content(row[field]) if row.get(field) else None
        return Revision(it.index, it.time, it.accessor, it.action, entry, it.purged)

    def parse(response: Response) -> list[Revision[T]]:
        return [revision(row) for row in response.value() or ()]

    return get(Read(f"{HISTORY}/{path}", parse, {"limit": str(limit)}))


def _difference(key: str, to: Moment, *, recurse: bool) -> Steps[Difference]:
    def parse(response: Response) -> Difference:
        return convert({**response.value(), "Index": int(response.index)}, Difference)

    query = {"to": moment(to), "recurse": switch(recurse)}
    return get(Read(f"{ROLLBACK}/kv/{key_path(key)}", parse, query))


class History[Mode: (Sync, Async)](API[Mode]):
    """The past. A read or a rollback beyond what is kept raises ``Gone``."""

    @operation
    def key(self, key: str, *, limit: int = 100) -> Steps[list[Revision[Entry]]]:
        """List a key's revisions, newest first."""
        return _revisions(f"kv/{key_path(key)}", limit, "KV", lambda row: convert(row, Entry))

    @operation
    def config_entry(
        self, kind: str, name: str, *, limit: int = 100
    ) -> Steps[list[Revision[ConfigEntry]]]:
        """List a config entry's revisions, newest first."""
        return _revisions(f"config/{entry_path(kind, name)}", limit, "Entry", config_entry)

    @operation
    def diff(self, key: str, *, to: Moment, recurse: bool = False) -> Steps[Difference]:
        """What :meth:`rollback` would change."""
        return _difference(key, to, recurse=recurse)

    @operation
    def rollback(
        self, key: str, *, to: Moment, recurse: bool = False, cas: int | None = None
    ) -> Steps[bool]:
        """Restore a key, or with ``recurse`` a prefix, at once. Keys that were absent are deleted.

        Returns False if one has changed after the index ``cas``, or else during the call.
        """
        if cas is None or not isinstance(to, int):
            difference = yield from _difference(key, to, recurse=recurse)
            to, cas = difference.to, difference.index if cas is None else cas
        query = {"to": str(to), "recurse": switch(recurse), "cas": str(cas)}
        response = yield from write("PUT", f"{ROLLBACK}/kv/{key_path(key)}", query)
        return response.decode(bool)

    @operation
    def undelete(
        self, key: str, *, recurse: bool = False, index: int | None = None, dry_run: bool = False
    ) -> Steps[Undelete]:
        """Bring back what one delete removed of a key, or with ``recurse`` of a prefix.

        It is the delete at ``index``, or else the latest. No existing key is changed.
        """
        path = f"/v1/lictor/undelete/kv/{key_path(key)}"
        query = {"recurse": switch(recurse), "deleted-at": None if index is None else str(index)}
        response = yield from write("GET" if dry_run else "PUT", path, query)
        return convert(response.value(), Undelete)

    @operation
    def rollback_config_entry(
        self, kind: str, name: str, *, to: Moment, cas: int | None = None
    ) -> Steps[bool]:
        """Restore a config entry. Return False if ``cas`` is not its modify index."""
        if cas is None:
            current = yield from get(read_entry(kind, name))
            cas = current.modify_index if current else 0
        query = {"to": moment(to), "cas": str(cas)}
        response = yield from write("PUT", f"{ROLLBACK}/config/{entry_path(kind, name)}", query)
        return response.decode(bool)

    @operation
    def purge(self, key: str, *, recurse: bool = False) -> Steps[int]:
        """Erase the past values of a key, or with ``recurse`` a prefix; return their number."""
        path = f"{HISTORY}/kv/{key_path(key)}"
        response = yield from write("DELETE", path, {"recurse": switch(recurse)})
        return response.decode(int)
