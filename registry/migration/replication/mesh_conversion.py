"""Converts intentions and config entries. A changed intention costs its destination only. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from lictor.connect.discovery.config_entries import (
    INTENTIONS,
)
from lictor.registry.limits.budget import metered, spend
from lictor.registry.snapshots.consul.config_entries import ConfigEntryImporter, closure_of
from lictor.registry.snapshots.consul.deviations import Closure, widening
from lictor.registry.snapshots.consul.differences import widenings
from lictor.registry.snapshots.consul.fields import Fields
from lictor.registry.snapshots.consul.intentions import IntentionImporter
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from . import stored_form
from .closures import close, deny_callers
from .copies import Copy, copy_of
from .losses import new_losses

RECORD_UNITS: Final = 64
"""The work of converting one record."""

_PROVIDER: Final = "jwt-provider"


class _Destination(NamedTuple):
    """The intentions for one name, in any letter case and namespace."""

    source: list[Fields]
    rows: dict[Hashable, Any]
    losses: list[Loss]


class MeshConversion:
    """Remembers its last results. One call runs at a time."""

    def __init__(self, known_losses: Iterable[str]) -> None:
        self._known_losses = frozenset(known_losses)
        self._source: list[Fields] = []
        self._entries = Copy({"config_entries": {}})
        self._providers: list[Any] = []
        """The JWT providers, which are all that an intention depends on."""
        self._destinations: dict[str, _Destination] = {}

    def convert(self, entries: Sequence[Fields], single: Sequence[Fields]) -> Copy:
        """What the import makes of config entries and single intentions, with the closures."""
        others = [entry for entry in entries if entry["Kind"] != INTENTIONS]
        if others != self._source:
            self._convert_entries(others)
        by_name = defaultdict(list)
        for entry in metered(entries):
            if entry["Kind"] == INTENTIONS:
                by_name[entry["Name"].lower()].append(entry)
        for intention in metered(sorted(single, key=lambda each: each["ID"])):  # as in a snapshot
            by_name[intention["DestinationName"].lower()].append(intention)
        self._convert_intentions(by_name)
        rows, losses = {}, list(self._entries.losses)
        for destination in metered(self._destinations.values()):
            rows.update(destination.rows)
            losses += destination.losses
        return Copy({**self._entries.tables, "intentions": rows}, losses)

    def _convert_entries(self, entries: list[Fields]) -> None:
        """All at once, because each is validated with the others."""
        imported = State()
        losses: list[Loss] = []
        importer = ConfigEntryImporter(imported, losses, IntentionImporter(imported, losses).entry)
        for entry in entries:
            spend(RECORD_UNITS)
            importer.content(entry["Kind"], stored_form.config_entry(entry))
        importer.finish()
        losses = [*map(_with_closure, losses), *widenings(imported)]
        close(imported, new_losses(losses, self._known_losses))
        self._source, self._entries = entries, copy_of(imported, losses, "config_entries")
        providers = list(imported.config_entries.by("kind", _PROVIDER))
        if providers != self._providers:
            self._providers, self._destinations = providers, {}

    def _convert_intentions(self, by_name: dict[str, list[Fields]]) -> None:
        imported, converted = State(), {}
        imported.config_entries.extend(self._providers)
        for name, source in metered(by_name.items()):
            known = self._destinations.get(name)
            if known is None or known.source != source:
                known = _Destination(source, {}, self._import_intentions(source, imported))
            converted[name] = known
        wider = widenings(imported)
        close(imported, new_losses(wider, self._known_losses))
        for key, entry in imported.intentions.rows.items():
            converted[entry.name.lower()].rows[key] = entry
        for loss in wider:
            kind, _, name = loss.name.partition("/")
            if kind == INTENTIONS:
                converted[name.lower()].losses.append(loss)
        self._destinations = converted

    def _import_intentions(self, source: Sequence[Fields], imported: State) -> list[Loss]:
        losses: list[Loss] = []
        importer = IntentionImporter(imported, losses)
        for fields in source:
            spend(RECORD_UNITS)
            if "Kind" in fields:
                importer.entry(stored_form.config_entry(fields))
            else:
                importer.legacy(stored_form.intention(fields))
        importer.finish()
        if not (importer.incomplete and new_losses(losses, self._known_losses)):
            return losses
        for entry in importer.incomplete:
            deny_callers(imported, entry)
        return [widening(it, Closure.DENY_CALLERS) if it.widens_access else it for it in losses]


def _with_closure(loss: Loss) -> Loss:
    closure = closure_of(loss.name.partition("/")[0]) if loss.widens_access else None
    return loss if closure is None else widening(loss, closure)
