"""``config_entries.bootstrap``: config entries that a new cluster starts with."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeAlias

from lictor.registry.errors import InvalidConfig, RegistryError
from lictor.registry.model.commands.mesh import SetConfigEntry, SetServiceIntentions
from lictor.registry.model.records import ServiceIntentions

from .validation import kind_of, read_entry

EntryWrite: TypeAlias = SetConfigEntry | SetServiceIntentions


def bootstrap_commands(documents: Iterable[Mapping[str, Any]]) -> tuple[EntryWrite, ...]:
    """The commands that write ``documents``, each only if the entry does not exist yet.

    Raises:
        InvalidConfig: a document is not a valid config entry.
    """
    return tuple(_command(at, document) for at, document in enumerate(documents))


def _command(at: int, document: Mapping[str, Any]) -> EntryWrite:
    try:
        entry = read_entry(*kind_of(document))
    except RegistryError as error:
        raise InvalidConfig(f"config_entries.bootstrap[{at}]: {error}") from error
    if isinstance(entry, ServiceIntentions):
        for name in (entry.name, *(source.name for source in entry.sources)):
            if name != name.strip() or not name.isprintable():
                message = (
                    f"the name {name!a} has white space or an invisible character; remove that"
                )
                raise InvalidConfig(f"config_entries.bootstrap[{at}]: {message}")
        return SetServiceIntentions(entry, cas=0)
    return SetConfigEntry(entry, cas=0)
