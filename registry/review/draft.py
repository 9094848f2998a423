"""The config entries as they are, and as they would be after some writes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.chain import Chain, Overrides
from lictor.connect.discovery.compiler import compile_chain
from lictor.connect.discovery.config_entries import GLOBAL, ProxyDefaults, ServiceDefaults
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceRouter, ServiceSplitter
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.limits.budget import metered
from lictor.registry.model.apply import EntryWrite
from lictor.registry.model.commands.mesh import DeleteConfigEntry
from lictor.registry.model.questions.mesh import ListConfigEntries, ReadConfigEntry
from lictor.registry.model.records import AnyConfigEntry
from lictor.registry.state.commands.mesh.config_entries import with_same_protocol
from lictor.registry.state.commands.mesh.dry_run import target_of

from .facts import Facts

SERVICE_DEFAULTS: Final = "service-defaults"
PROXY_DEFAULTS: Final = "proxy-defaults"
YOUNGEST: Final = 2**62
"""The create index of an entry that does not exist yet."""

type Changes = Mapping[tuple[str, str], AnyConfigEntry | None]
"""The entries to write, by kind and lower-case name. ``None`` deletes the entry."""


def changes_of(writes: Iterable[EntryWrite]) -> Changes:
    """What ``writes`` leave behind."""
    changes: dict[tuple[str, str], AnyConfigEntry | None] = {}
    for write in writes:
        kind, name = target_of(write)
        changes[kind, name.lower()] = None if isinstance(write, DeleteConfigEntry) else write.entry
    return changes


@dataclass(frozen=True, slots=True)
class Draft:
    """Writes that the servers would accept, by a token with ``authorizer``."""

    changes: Changes
    authorizer: Authorizer
    datacenter: str
    """The datacenter of the callers whose traffic is checked."""

    def has(self, *kinds: str) -> bool:
        """Whether it changes an entry of one of ``kinds``."""
        return any(kind in kinds for kind, _ in self.changes)

    def sides(self, facts: Facts) -> tuple[Entries, Entries]:
        """The entries before and after the writes."""
        return Entries(facts, {}, self.datacenter), Entries(facts, self.changes, self.datacenter)


class Entries:
    """The stored entries that the token may read, with ``changes`` in their place.

    It is the compiler's ``Entries``. Every method raises RegistryError if a read has failed.
    """

    def __init__(self, facts: Facts, changes: Changes, datacenter: str) -> None:
        self._facts = facts
        self._changes = changes
        self._datacenter = datacenter
        self._lists: dict[str, dict[str, Any]] = {}

    def get(self, kind: str, name: str) -> Any:
        """One entry, without its status; ``None`` if there is none, or it is hidden."""
        key = (kind, name.lower())
        if key in self._changes and self._changes[key] is None:
            return None
        if kind in self._lists and kind != SERVICE_DEFAULTS:  # a list omits inherits_protocol
            return self._lists[kind].get(key[1])
        stored = self._facts.visible(ReadConfigEntry(kind, name, as_stored=True))
        written = self._changes.get(key)
        return stored if written is None else _in_place_of(stored, written)

    def listed(self, kind: str) -> list[Any]:
        """The entries of ``kind``. One that is not changed has its present status."""
        if kind not in self._lists:
            stored = self._facts.visible(ListConfigEntries(kind)) or ()
            found = {entry.name.lower(): entry for entry in metered(stored)}
            for (changed_kind, name), written in metered(self._changes.items()):
                if changed_kind == kind:
                    found[name] = written and _in_place_of(found.get(name), written)
            self._lists[kind] = found
        return [entry for entry in self._lists[kind].values() if entry is not None]

    def chain(self, service: str, overrides: Overrides | None = None) -> Chain:
        """The discovery chain of ``service``. Raises NoChain."""
        return compile_chain(
            self, service, datacenter=self._datacenter, trust_domain="", overrides=overrides
        )

    def router(self, service: str) -> ServiceRouter | None:
        """The router of a service."""
        return _typed(self.get("service-router", service), ServiceRouter)

    def splitter(self, service: str) -> ServiceSplitter | None:
        """The splitter of a service."""
        return _typed(self.get("service-splitter", service), ServiceSplitter)

    def resolver(self, service: str) -> ServiceResolver | None:
        """The resolver of a service."""
        return _typed(self.get("service-resolver", service), ServiceResolver)

    def defaults(self, service: str) -> ServiceDefaults | None:
        """The defaults of a service."""
        return _typed(self.get(SERVICE_DEFAULTS, service), ServiceDefaults)

    def proxy_defaults(self) -> ProxyDefaults | None:
        """The global proxy defaults."""
        return _typed(self.get(PROXY_DEFAULTS, GLOBAL), ProxyDefaults)


def _typed[T](entry: object, type_: type[T]) -> T | None:
    return entry if isinstance(entry, type_) else None


def _in_place_of(stored: AnyConfigEntry | None, written: AnyConfigEntry) -> AnyConfigEntry:
    """``written`` as the servers would store it."""
    if isinstance(written, ServiceDefaults) and isinstance(stored, ServiceDefaults):
        written = with_same_protocol(written, stored)
    return replace(written, create_index=stored.create_index if stored else YOUNGEST)
