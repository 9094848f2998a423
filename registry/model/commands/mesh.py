"""Commands that change intentions, config entries, virtual IPs and flows."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

import msgspec

from lictor.connect.discovery.config_entries import INTENTIONS, KIND_OF, AnyEntry
from lictor.connect.intentions.flows import Flow
from lictor.connect.intentions.match import DEFAULT_NS
from lictor.registry.model.audit import key_text
from lictor.registry.model.records import ServiceIntentions, SourceIntention, destination_key

from .base import Command


class SetIntention(Command, frozen=True, tag="intention-set"):
    """Write the intention for one source and destination."""

    destination: str
    source: SourceIntention
    only_new: bool = False
    """Refuse to replace an existing intention."""

    @override
    def targets(self) -> Iterable[str]:
        return [audited_entry(INTENTIONS, self.destination)]


class DeleteIntention(Command, frozen=True, tag="intention-delete"):
    """Delete the intention for one source and destination."""

    destination: str
    source: str

    @override
    def targets(self) -> Iterable[str]:
        return [audited_entry(INTENTIONS, self.destination)]


class Ends(msgspec.Struct, frozen=True, array_like=True):
    """The source and destination of an intention."""

    source: str
    destination: str
    source_ns: str = DEFAULT_NS
    destination_ns: str = DEFAULT_NS

    @property
    def folded(self) -> tuple[str, ...]:
        """The case-insensitive lookup key."""
        ends = (self.source_ns, self.source, self.destination_ns, self.destination)
        return tuple(text.lower() for text in ends)


class ReplaceIntention(Command, frozen=True, tag="intention-replace"):
    """Atomically write one intention and delete another; either is optional.

    Use the two commands above where they suffice.
    """

    destination: str = ""
    destination_ns: str = DEFAULT_NS
    source: SourceIntention | None = None
    """The intention to write."""
    only_new: bool = False
    old: Ends | None = None
    """The intention to delete, by source and destination."""
    old_id: str = ""
    """The intention to delete, by ID."""

    @override
    def targets(self) -> Iterable[str]:
        ends = [(self.destination, self.destination_ns)] if self.source else []
        ends += [(self.old.destination, self.old.destination_ns)] if self.old else []
        keys = [key_text(destination_key(*each)) for each in ends] or [self.old_id]
        return [f"intentions/{key}" for key in keys]


class RecordFlows(Command, frozen=True, tag="flows"):
    """Add counts of mesh flows and prune the oldest rows."""

    flows: tuple[Flow, ...]
    kept: int
    """The maximum number of rows; the most recently seen stay."""
    oldest: int
    """Rows last seen before this are deleted. Seconds since the Unix epoch."""
    patterns: int
    """The maximum number of distinct paths between two services."""


class SetManualVirtualIPs(Command, frozen=True, tag="virtual-ips-set"):
    """Replace the manual virtual IPs of a service, by lower-cased name.

    Result: the services that lost one of them; ``None`` if it can have no virtual IP.
    """

    service: str
    addresses: tuple[str, ...]
    assigns: bool = False
    """Whether a reachable service that is not transparent gets an automatic virtual IP too."""

    @override
    def targets(self) -> Iterable[str]:
        return [f"virtual-addresses/{self.service}"]


class EnableEntryVirtualIPs(Command, frozen=True, tag="virtual-ips-for-entries"):
    """From now on, also give virtual IPs to the services that only config entries define."""

    any_mode: bool = False
    """Whether services that are not transparent get one too."""


class NarrowWildcards(Command, frozen=True, tag="narrow-wildcards"):
    """Store the feature ``NARROW_WILDCARDS``. Only the logs of releases up to 0.6.0 have it."""


class SetConfigEntry(Command, frozen=True, tag="entry-set"):
    """Write a config entry. Result: whether ``cas`` matched."""

    entry: AnyEntry
    cas: int | None = None
    """The expected modify index; 0: the entry must not exist; ``None``: unconditional."""
    unchanged_since: int = 0
    """In place of ``cas``, from a secondary: the entry must be as it was at this index."""
    restores: bool = False
    """Whether it is a past revision, whose inherited protocol or age as a route is to be kept."""
    as_written: bool = False
    """Whether it counts as a change if only the parts that mean nothing differ. It does not while
    a server lacks them, or the servers' modify indexes would differ."""
    exact: bool = False
    """The same for ``verbatim``, and for values that are equal but are printed differently."""

    @override
    def targets(self) -> Iterable[str]:
        return [audited_entry(KIND_OF[type(self.entry)], self.entry.name)]


class DeleteConfigEntry(Command, frozen=True, tag="entry-delete"):
    """Delete a config entry of any kind. Result: whether ``cas`` matched."""

    kind: str
    name: str
    cas: int | None = None
    unchanged_since: int = 0

    @override
    def targets(self) -> Iterable[str]:
        return [audited_entry(self.kind, self.name)]


class SetServiceIntentions(Command, frozen=True, tag="intentions-set"):
    """Replace all intentions of one destination. Result: whether ``cas`` matched."""

    entry: ServiceIntentions
    cas: int | None = None
    unchanged_since: int = 0
    restores: bool = False
    """Whether it is a past revision, whose IDs and other legacy fields are to be kept."""
    as_written: bool = False
    """As in :class:`SetConfigEntry`."""

    @override
    def targets(self) -> Iterable[str]:
        return [audited_entry(INTENTIONS, self.entry.name)]


def audited_entry(kind: str, name: str) -> str:
    """The name of a config entry in audit records."""
    table = "intentions" if kind == INTENTIONS else f"config-entries/{kind}"
    return f"{table}/{name.lower()}"
