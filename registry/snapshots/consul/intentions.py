"""Import of intentions: ``service-intentions`` entries, and the single records of Consul 1.8.

An intention that cannot be imported as it is never allows more than it did: it is left out if its
source cannot call a service here, and becomes a deny otherwise.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.connect.intentions.match import DEFAULT_NS, WILDCARD, precedence, qualified
from lictor.registry.config_entries.bodies import IntentionsBody, SourceBody
from lictor.registry.config_entries.intentions import CONSUL
from lictor.registry.config_entries.validation import read_intentions
from lictor.registry.errors import RegistryError
from lictor.registry.model.records import ServiceIntentions, SourceIntention, destination_key
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.mesh.jwt_providers import check_references
from lictor.registry.state.store import State, Transaction

from .fields import Fields, Raw, fit, left_out, one_line, scope_problems, texts, time_ns

_BOOKKEEPING: Final = frozenset(
    {"Kind", "Hash", "CreateIndex", "ModifyIndex", "Precedence", "DefaultAddr", "DefaultPort"}
)
_TIMES: Final = ("LegacyCreateTime", "LegacyUpdateTime")
_LEGACY_NAMES: Final = {
    "ID": "LegacyID",
    "Meta": "LegacyMeta",
    "SourceName": "Name",
    "SourceType": "Type",
}
"""The fields of a single record, by their names in a source."""


class IntentionImporter:
    """Collects the intentions, which are checked once the JWT providers are known."""

    def __init__(self, state: State, losses: list[Loss]) -> None:
        self._state = state
        self._losses = losses
        self._stored: list[tuple[Fields, str]] = []
        """Each entry with the namespace of its destination."""
        self.incomplete: list[ServiceIntentions] = []
        """The entries that have lost a condition for all their callers, such as a JWT."""

    def entry(self, raw: Raw) -> None:
        """A ``service-intentions`` entry."""
        stored = texts(raw)
        sources = stored.setdefault("Sources", None) or ()
        for source, binary in zip(sources, raw.get(b"Sources") or (), strict=True):
            source.update({name: time_ns(binary.get(name.encode())) for name in _TIMES})
            if source.get("Namespace") == WILDCARD:  # which includes the default namespace
                source["SourceNS"] = source.pop("Namespace")
        is_wildcard = stored.get("Namespace") == WILDCARD
        self._stored.append((stored, stored.pop("Namespace") if is_wildcard else DEFAULT_NS))

    def legacy(self, raw: Raw) -> None:
        """A single record. It keeps its namespaces, as the legacy API does."""
        source = {_LEGACY_NAMES.get(name, name): value for name, value in texts(raw).items()}
        for old, new in zip(("CreatedAt", "UpdatedAt"), _TIMES, strict=True):
            del source[old]
            source[new] = time_ns(raw[old.encode()])
        stored = {
            "Name": source.pop("DestinationName"),
            "Partition": source.pop("DestinationPartition", ""),
            "Sources": [source],
            "CreateIndex": source["CreateIndex"],
            "ModifyIndex": source["ModifyIndex"],
        }
        self._stored.append((stored, source.pop("DestinationNS", "") or DEFAULT_NS))

    def finish(self) -> None:
        """Store one record for each destination; call it after the config entries."""
        by_destination = defaultdict(list)
        for stored, namespace in self._stored:
            entry = self._entry(stored, namespace)
            if entry.sources:
                by_destination[destination_key(entry.name, entry.ns)].append(entry)
        for entries in by_destination.values():
            sources: dict[tuple[str, str], SourceIntention] = {}
            for entry in entries:
                for source in entry.sources:
                    sources.setdefault((source.ns, source.name), source)
            merged = replace(
                entries[0],
                sources=tuple(sorted(sources.values(), key=lambda each: -each.precedence)),
                create_index=min(each.create_index for each in entries),
                modify_index=max(each.modify_index for each in entries),
            )
            self._state.intentions.extend([merged])

    def _entry(self, stored: Fields, namespace: str) -> ServiceIntentions:
        name = stored["Name"]
        entry = ServiceIntentions(
            name=name,
            namespace="" if namespace == DEFAULT_NS else namespace,
            sources=(),
            create_index=stored["CreateIndex"],
            modify_index=stored["ModifyIndex"],
        )
        shared, foreign, _, problems = fit(
            {**stored, "Sources": None}, IntentionsBody, ignored=_BOOKKEEPING
        )
        if elsewhere := scope_problems(stored):
            for source in stored["Sources"] or ():
                restricts = _restricts(source) or bool(shared.get("JWT"))
                self._lose(source, entry, left_out(elsewhere), widens=restricts)
            return entry
        problems += foreign
        try:
            checked = self._checked(shared, {"Name": WILDCARD, "Action": "deny"})
            entry = replace(entry, meta=checked.meta, jwt=checked.jwt)
        except RegistryError as error:
            problems.append(one_line(error))
        if problems:
            self.incomplete.append(entry)
        # a source of its own takes precedence over a sameness group's
        ordered = sorted(stored["Sources"] or (), key=lambda each: bool(each.get("SamenessGroup")))
        sources = (self._source(each, entry, problems) for each in ordered)
        return replace(entry, sources=tuple(filter(None, sources)))

    def _source(
        self, stored: Fields, entry: ServiceIntentions, entry_problems: list[str]
    ) -> SourceIntention | None:
        namespace = stored.pop("SourceNS", "") or stored.get("Namespace") or DEFAULT_NS
        fields, foreign, _, unknown = fit(stored, SourceBody, ignored=_BOOKKEEPING)
        is_remote = any(
            stored.get(name) or stored.get(f"Source{name}") for name in ("Peer", "PeerName")
        ) or any(
            stored.get(name) not in {None, "", "default"}
            for name in ("Partition", "SourcePartition")
        )
        # A sameness group may include this cluster, and a leaf that Consul signed for another
        # namespace is still valid, so what restricts those stays.
        if is_remote or (foreign and not _restricts(stored)):
            self._lose(stored, entry, left_out(foreign), widens=_restricts(stored))
            return None
        problems = [*entry_problems, *foreign, *unknown]
        source = SourceIntention(name=stored["Name"], action="deny", precedence=0, type=CONSUL)
        if not problems:
            try:
                (source,) = self._checked({"Name": entry.name}, fields).sources
            except RegistryError as error:
                problems.append(one_line(error).replace("Sources[0].", ""))
        if problems:
            self._lose(stored, entry, f"imported as a deny: {'; '.join(problems)}", widens=True)
        return replace(
            source,
            namespace="" if namespace == DEFAULT_NS else namespace,
            precedence=precedence(
                source.name, entry.name, source_ns=namespace, destination_ns=entry.ns
            ),
            legacy_id=stored.get("LegacyID", ""),
            legacy_meta=msgspec.convert(stored.get("LegacyMeta") or None, dict[str, str] | None),
            legacy_create_time=stored[_TIMES[0]],
            legacy_update_time=stored[_TIMES[1]],
        )

    def _checked(self, shared: Fields, source: Fields) -> ServiceIntentions:
        """The entry with one source, validated as a write is."""
        entry = read_intentions({**shared, "Sources": [source]})
        check_references(Transaction(self._state), entry)
        return entry

    def _lose(self, source: Fields, entry: ServiceIntentions, reason: str, *, widens: bool) -> None:
        name = f"{source['Name']} => {qualified(entry.name, entry.ns)}"
        self._losses.append(Loss("intention", name, reason, widens))


def _restricts(source: Fields) -> bool:
    return bool(source.get("Action") != "allow" or source.get("Permissions"))
