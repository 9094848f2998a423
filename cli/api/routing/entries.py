"""Converts between config entries and their documents. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from lictor.registry.config_entries.validation import kind_of, read_entry
from lictor.registry.errors import RegistryError
from lictor.registry.model.records import AnyConfigEntry


def parsed(document: Mapping[str, Any] | None) -> AnyConfigEntry | None:
    """The entry without its indexes; ``None`` if it is invalid, which the servers will report."""
    try:
        entry = read_entry(*kind_of(document or {}))
    except RegistryError:
        return None
    return msgspec.structs.replace(entry, create_index=0, modify_index=0)


def document_of(entry: AnyConfigEntry) -> dict[str, Any]:
    """The body that writes ``entry``."""
    return msgspec.json.decode(msgspec.json.encode(entry), type=dict[str, Any])
