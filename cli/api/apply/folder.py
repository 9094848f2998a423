"""Reads the desired keys, config entries, policies and roles from a folder."""

from __future__ import annotations

import os
import unicodedata
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import Any, Final

from lictor.cli.console.diff import invisible_in
from lictor.cli.console.documents import as_entry, split_entries
from lictor.cli.console.formats import read_file, read_text, read_text_file
from lictor.process.errors import Failure
from lictor.registry.config_entries.validation import kind_of
from lictor.registry.errors import RegistryError
from lictor.registry.model.apply import ACL_KINDS, INVENTORY_PREFIX, KV

from .acl_items import TYPES, written_item
from .changes import Item, entry_item
from .expansion import PARSERS, expand
from .files import IGNORE_FILE, Files, patterns
from .layout import SETTINGS_FILE, Layout, parse_layout

ENTRY_SUFFIXES: Final = frozenset({".hcl", ".json"})
NOT_AN_ENTRY: Final = (
    f"If it is no config entry: keys belong in {KV}/, -keys-only makes every file a key,"
    f" and {IGNORE_FILE} excludes files."
    ' The rules of a policy go into an item with Kind = "acl-policy", Name and Rules.'
)


class Folder:
    """The items in ``path``, by ID. ``flags`` override its settings file.

    Raises:
        Failure: a file is unreadable or invalid, or an item is defined twice.
    """

    def __init__(
        self, path: Path, flags: Layout, outputs: Collection[str], warn: Callable[[str], None]
    ) -> None:
        self.path = path
        self.is_file = str(path) == "-" or os.path.isfile(path)  # noqa: PTH113 - it never raises
        """Whether it is only one file of entries, or stdin."""
        settings = str(path / SETTINGS_FILE)
        files: Iterable[Path] = [path]
        self.layout = flags
        if not self.is_file:
            files = listed = Files(path, outputs, warn)
            self.layout = parse_layout(listed.text_of(SETTINGS_FILE), settings).overridden_by(flags)
        self.items: dict[str, Item] = {}
        self._warn = warn
        chosen = self.layout.expand or ()
        self._expanded = patterns(("*",) if chosen is True else chosen, settings, warn)
        sources: dict[str, Path] = {}
        for file in files:
            for item in _entries(file) if self.is_file else self._items_in(file):
                alike = unicodedata.normalize("NFC", item.id)
                if alike in sources:
                    raise Failure(f"Error: {item.id} is defined in {sources[alike]} and in {file}")
                self.items[item.id], sources[alike] = item, file

    def _items_in(self, file: Path) -> list[Item]:
        top, *rest = parts = file.relative_to(self.path).parts
        if self.layout.keys_only or (top == KV and rest):
            return list(self._keys(file, PurePosixPath(*parts if self.layout.keys_only else rest)))
        if file.suffix.lower() in ENTRY_SUFFIXES:
            return _entries(file)
        self._warn(f"skipping {file}: it is not in {KV}/, and not .hcl or .json")
        return []

    def _keys(self, file: Path, relative: PurePosixPath) -> Iterator[Item]:
        layout, suffix = self.layout, file.suffix.lower()
        base = relative.parent / relative.stem if layout.strip_extensions else relative
        key = f"{layout.key_prefix}{base}"
        if suffix not in PARSERS or not self._expanded.selects(
            file.relative_to(self.path).as_posix()
        ):
            content = read_file(str(file), failing="Error reading a key")
            yield self._key(file, key, content.strip() if layout.trim else content)
            return
        text = read_text(f"@{file}", failing="Error reading keys")
        try:
            for path, value in expand(text, suffix):
                name = "/".join((key, *path))
                if value is None:
                    self._warn(f"skipping {name} in {file}: it is empty")
                    continue
                if not path:
                    self._warn(f"{file} has no keys at its top level, so it is the one key {name}")
                if suffix == ".properties" and "${" in value:
                    self._warn(f"{name} in {file} has a variable, which is not substituted")
                yield self._key(file, name, value.encode())
        except UnicodeEncodeError:
            raise Failure(f"Error in {file}: an escape is half of a surrogate pair") from None
        except ValueError as error:
            raise Failure(f"Error in {file}: {error}") from error

    def _key(self, file: Path, key: str, content: bytes) -> Item:
        try:
            key.encode()
        except UnicodeEncodeError as error:
            raise Failure(f"Error: {file} is not named in UTF-8") from error
        if {"", ".", ".."} & set(key.split("/")):
            raise Failure(
                f'Error in {file}: the key "{key}" has an empty, . or .. segment',
                f"Rename it. To keep a file as one key, leave it out of expand = [PATTERNS] in"
                f" {SETTINGS_FILE}.",
            )
        if key.startswith(INVENTORY_PREFIX):
            raise Failure(f"Error: {KV}/{key} is reserved for the inventory of apply")
        if hidden := invisible_in(key):
            self._warn(f"the name of {KV}/{key} has the invisible character {hidden}")
        elif any(segment != segment.strip() for segment in key.split("/")):
            self._warn(f'the name "{KV}/{key}" has a space at the start or end of a segment')
        elif not unicodedata.is_normalized("NFC", key):
            self._warn(f"the name of {KV}/{key} has a decomposed accent, unlike a typed name")
        return Item(KV, key, content)


def _item(parsed: dict[str, Any]) -> Item:
    try:
        document = as_entry(parsed, TYPES)
        kind, fields = kind_of(document)
        return written_item(kind, fields) if kind in ACL_KINDS else entry_item(document)
    except (RegistryError, ValueError) as error:
        raise ValueError(f"{_label(parsed)}: {error}") from error


def _label(parsed: dict[str, Any]) -> str:
    """An item that may be invalid, such as ``acl-policy/billing (line 7)``."""
    named = {key.lower(): value for key, value in parsed.items() if isinstance(value, str)}
    label = "/".join(named[key] for key in ("kind", "name") if key in named) or "an item"
    line = getattr(next(iter(parsed)), "position", "").partition(",")[0]
    return f"{label} ({line})" if line else label


def _entries(file: Path) -> list[Item]:
    text = read_text_file(str(file), failing="Error reading a config entry")
    if not text.strip():
        raise Failure(f"Error in {file}: it is empty")
    try:
        documents = split_entries(text)
        if not all(isinstance(each, dict) and {"Kind", "kind"} & set(each) for each in documents):
            raise Failure(f"Error in {file}: a config entry needs a Kind", NOT_AN_ENTRY)
        return [_item(document) for document in documents]
    except ValueError as error:
        raise Failure(f"Error in {file}: {error}") from error
