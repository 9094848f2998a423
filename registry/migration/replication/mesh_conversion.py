"""Converts intentions and config entries. A changed intention costs its destination only. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Hashable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import (
    INTENTIONS,
    KIND_OF,
    Mesh,
    ProxyDefaults,
    ServiceDefaults,
)
from lictor.connect.discovery.gateway_entries import APIGateway, HTTPRoute
from lictor.registry.limits.budget import metered, spend
from lictor.registry.snapshots.consul.config_entries import ConfigEntryImporter
from lictor.registry.snapshots.consul.fields import Fields, incomplete, left_out
from lictor.registry.snapshots.consul.gateway_differences import in_gateway
from lictor.registry.snapshots.consul.intentions import IntentionImporter
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from . import stored_form
from .copies import Copy, copy_of, wider_access
from .losses import digest

RECORD_UNITS: Final = 64
"""The work of converting one record."""

_WASM: Final = "builtin/wasm"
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

    def convert(self, entries: Sequence[Fields], single: Sequence[Fields], state: State) -> Copy:
        """What the import makes of config entries and single intentions, for Lictor's ``state``."""
        others = [entry for entry in entries if entry["Kind"] != INTENTIONS]
        if others != self._source:
            self._convert_entries(others, state)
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

    def _convert_entries(self, entries: list[Fields], state: State) -> None:
        """All at once, because each is validated with the others."""
        imported = State()
        losses: list[Loss] = []
        importer = ConfigEntryImporter(imported, losses, IntentionImporter(imported, losses).entry)
        for entry in entries:
            spend(RECORD_UNITS)
            importer.content(entry["Kind"], stored_form.config_entry(entry))
        importer.finish()
        losses += _keep_strict(imported, state)
        losses += _require_wasm(imported, state)
        losses += wider_access(imported)
        losses += _close_gateways(imported, self._known_losses)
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
                known = _Destination(source, {}, _import_intentions(source, imported))
            converted[name] = known
        for key, entry in imported.intentions.rows.items():
            converted[entry.name.lower()].rows[key] = entry
        for loss in wider_access(imported):
            kind, _, name = loss.name.partition("/")
            if kind == INTENTIONS:
                converted[name.lower()].losses.append(loss)
        self._destinations = converted


def _import_intentions(source: Sequence[Fields], imported: State) -> list[Loss]:
    losses: list[Loss] = []
    importer = IntentionImporter(imported, losses)
    for fields in source:
        spend(RECORD_UNITS)
        if "Kind" in fields:
            importer.entry(stored_form.config_entry(fields))
        else:
            importer.legacy(stored_form.intention(fields))
    importer.finish()
    return losses


def _require_wasm(imported: State, state: State) -> Iterator[Loss]:
    """Mark a new Wasm extension as required: it may be a firewall, and Lictor does not run it."""
    for key, entry in list(imported.config_entries.rows.items()):
        if not isinstance(entry, ServiceDefaults | ProxyDefaults):
            continue
        present = getattr(state.config_entries.rows.get(key), "envoy_extensions", ())
        if any(each.name == _WASM and not each.required for each in present):
            continue  # accepted at the start
        extensions = tuple(
            replace(each, required=True) if each.name == _WASM else each
            for each in entry.envoy_extensions
        )
        if extensions != entry.envoy_extensions:
            closed = replace(entry, envoy_extensions=extensions)
            imported.config_entries.put(closed, index=entry.modify_index)
            reason = f"its extension {_WASM} does not run, and is made Required to deny the traffic"
            yield Loss("config entry", f"{KIND_OF[type(entry)]}/{entry.name}", reason)


def _close_gateways(imported: State, known_losses: Container[str]) -> Iterator[Loss]:
    """Leave out a gateway at which Lictor's order of rules could newly avoid a JWT."""
    entries = dict(imported.config_entries.rows)
    routes = [each for each in entries.values() if isinstance(each, HTTPRoute)]
    guarded = {f"http-route/{it.name}" for it in routes if any(r.filters.jwt for r in it.rules)}
    for key, entry in entries.items() if guarded else ():
        if isinstance(entry, APIGateway) and any(
            each.name in guarded and digest(each) not in known_losses
            for each in in_gateway(entry, routes)
        ):
            imported.config_entries.delete(key, index=entry.modify_index)
            problem = "another rule would take requests from a route that requires a JWT"
            yield Loss("config entry", f"api-gateway/{entry.name}", left_out([problem]))


def _keep_strict(imported: State, state: State) -> Iterator[Loss]:
    """Undo permissive mode where it is new: in Lictor it admits more callers than in Consul."""
    is_newly_allowed = _allows_permissive(imported) and not _allows_permissive(state)
    for key, entry in list(imported.config_entries.rows.items()):
        was_accepted = _is_permissive(state.config_entries.rows.get(key)) and not is_newly_allowed
        if _is_permissive(entry) and not was_accepted:
            strict = replace(entry, mutual_tls_mode="strict")
            imported.config_entries.put(strict, index=entry.modify_index)
            problem = "MutualTLSMode stays strict; set it again after the migration"
            name = f"{KIND_OF[type(entry)]}/{entry.name}"
            yield Loss("config entry", name, incomplete([problem]))


def _is_permissive(entry: object) -> bool:
    return getattr(entry, "mutual_tls_mode", "") == "permissive"


def _allows_permissive(state: State) -> bool:
    mesh = state.config_entries.rows.get(("mesh", "mesh"))
    return isinstance(mesh, Mesh) and mesh.allow_enabling_permissive_mutual_tls
