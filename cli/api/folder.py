"""Reads the desired keys and config entries from a folder, for ``lictor plan`` and ``apply``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec

from lictor.cli.console.documents import parse_entries
from lictor.cli.console.errors import Failure, open_error
from lictor.cli.console.formats import read_file, read_text_file, to_json
from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.registry.config_entries.validation import kind_of, read_entry
from lictor.registry.errors import RegistryError

KV: Final = "kv"
"""The subfolder that holds keys, and the kind of a key."""
ENTRY_SUFFIXES: Final = frozenset({".hcl", ".json"})
MAX_DEPTH: Final = 64


@dataclass(frozen=True, slots=True)
class Item:
    """A key or a config entry."""

    kind: str
    name: str
    content: bytes
    """A key's value, or an entry as normalized JSON."""
    document: Mapping[str, Any] | None = None
    """The entry as it was written."""
    flags: int = 0
    create_index: int = 0
    modify_index: int = 0

    @property
    def id(self) -> str:
        """``kind/name``. The names of entries are case-insensitive."""
        return f"{self.kind}/{self.name if self.kind == KV else self.name.lower()}"


def entry_item(document: object) -> Item:
    """A config entry, normalized as the servers would, so that equal entries have equal content.

    Raises:
        RegistryError: it is invalid.
        ValueError: it is not an object.
    """
    kind, rest = kind_of(written := msgspec.convert(document, dict[str, Any]))
    entry = read_entry(kind, rest)
    fields = _without_empty(msgspec.to_builtins(entry))
    for source in fields.get("Sources", ()):
        source.pop("Precedence", None)
    if kind == INTENTIONS:  # their order has no meaning
        fields["Sources"].sort(key=lambda source: source["Name"])
    for computed in ("CreateIndex", "ModifyIndex", "Status"):
        fields.pop(computed, None)
    return Item(kind, entry.name, f"{to_json(fields, indent=2)}\n".encode(), written)


def _without_empty(value: Any) -> Any:
    """``value`` with sorted keys, and without the null and empty members that mean "not set"."""
    if isinstance(value, dict):
        members = ((key, _without_empty(value[key])) for key in sorted(value))
        return {key: member for key, member in members if member not in (None, [])}
    return [_without_empty(each) for each in value] if isinstance(value, list | tuple) else value


def read_folder(folder: Path) -> tuple[dict[str, Item], list[Path]]:
    """The items in ``folder`` by ID, and the files that are neither keys nor entries.

    Names that begin with a dot are skipped.

    Raises:
        Failure: a file is unreadable or invalid, or an item is defined twice.
    """
    items: dict[str, Item] = {}
    sources: dict[str, Path] = {}
    skipped = []
    for path in _files(folder, 0):
        top, *rest = path.relative_to(folder).parts
        if top == KV and rest:
            found = [_key(path, "/".join(rest))]
        elif path.suffix.lower() in ENTRY_SUFFIXES:
            found = _entries(path)
        else:
            skipped.append(path)
            continue
        for item in found:
            if item.id in items:
                raise Failure(f"Error: {item.id} is defined in {sources[item.id]} and in {path}")
            items[item.id], sources[item.id] = item, path
    return items, skipped


def _files(folder: Path, depth: int) -> Iterator[Path]:
    if depth > MAX_DEPTH:
        raise Failure(f"Error: {folder} is nested too deeply, or a symbolic link forms a loop")
    try:
        paths = sorted(path for path in folder.iterdir() if not path.name.startswith("."))
    except OSError as error:
        raise Failure(f"Error reading the folder: {open_error(error, str(folder))}") from error
    for path in paths:
        if path.is_dir():
            yield from _files(path, depth + 1)
        elif path.is_file():
            yield path
        else:
            raise Failure(f"Error: {path} is neither a file nor a folder")


def _key(path: Path, key: str) -> Item:
    try:
        key.encode()
    except UnicodeEncodeError as error:
        raise Failure(f"Error: {path} is not named in UTF-8") from error
    return Item(KV, key, read_file(str(path), failing="Error reading a key"))


def _entries(path: Path) -> list[Item]:
    text = read_text_file(str(path), failing="Error reading a config entry")
    try:
        return [entry_item(document) for document in parse_entries(text)]
    except (RegistryError, ValueError) as error:
        raise Failure(f"Error in {path}: {error}") from error
