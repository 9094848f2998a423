"""Config entries."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias

from .api import API, Async, Sync, operation, watching
from .kv import Moment, get_at
from .records import ConfigEntry, config_entry
from .requests import Read, get, optional, required, write
from .response import Response
from .steps import Steps

EntryList: TypeAlias = list[ConfigEntry]


def entry_path(kind: str, name: str) -> str:
    """``kind/name``."""
    return f"{required(kind, 'kind')}/{required(name, 'name')}"


def read_entry(kind: str, name: str) -> Read[ConfigEntry | None]:
    """The read of one config entry."""

    def parse(response: Response) -> ConfigEntry | None:
        fields = response.value()
        return None if fields is None else config_entry(fields)

    path = f"/v1/config/{entry_path(kind, name)}"
    return Read(path, parse, may_be_missing=True)


def _read_entries(kind: str) -> Read[EntryList]:
    def parse(response: Response) -> EntryList:
        return [config_entry(fields) for fields in response.value() or ()]

    return Read(f"/v1/config/{required(kind, 'kind')}", parse)


class ConfigEntries[Mode: (Sync, Async)](API[Mode]):
    """Config entries, with the fields of the HTTP API."""

    @operation
    def get(self, kind: str, name: str, *, at: Moment | None = None) -> Steps[ConfigEntry | None]:
        """Read an entry, now or ``at`` a moment in the history; ``None`` if it does not exist."""
        return get_at(read_entry(kind, name), at)

    @operation
    def list(self, kind: str) -> Steps[EntryList]:
        """List the entries of a kind."""
        return get(_read_entries(kind))

    @operation
    def put(self, fields: Mapping[str, Any], *, cas: int | None = None) -> Steps[bool]:
        """Write an entry. Return False if ``cas`` is not its modify index, or 0 and it exists."""
        response = yield from write("PUT", "/v1/config", {"cas": optional(cas)}, dict(fields))
        return response.decode(bool)

    @operation
    def delete(self, kind: str, name: str, *, cas: int | None = None) -> Steps[bool]:
        """Delete an entry. Return False if ``cas`` is not its modify index."""
        path = f"/v1/config/{entry_path(kind, name)}"
        if cas is not None:  # Consul before 1.11 ignores it
            current = yield from get(read_entry(kind, name))
            if current is not None and current.modify_index != cas:
                return False
        response = yield from write("DELETE", path, {"cas": optional(cas)})
        return response.value() is not False

    @watching
    def watch(self, kind: str) -> Read[EntryList]:
        """Watch what :meth:`list` returns."""
        return _read_entries(kind)
