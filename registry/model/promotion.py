"""The promotion of a secondary datacenter, which overrides ``primary_datacenter``."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from .records import Record
from .server_tags import PRIMARY


class Promotion(Record, frozen=True, kw_only=True):
    """The latest promotion that a datacenter knows of; a singleton."""

    primary: str
    epoch: int
    """Rises with each promotion in a federation."""
    identity: str
    """The new primary's, for the cursors of its secondaries."""
    former_names: tuple[str, ...]
    former_identities: tuple[str, ...]
    streams: tuple[str, ...]
    """Those that the new primary had replicated."""
    recorded_in: str
    """The datacenter that stores this copy. Another one that restores its snapshot ignores it."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def rank(self) -> tuple[int, str]:
        """Of two promotions the greater one wins, also if neither knew of the other."""
        return self.epoch, self.primary


class Standing(Record, frozen=True, kw_only=True):
    """What one datacenter's leader tells another of its relation to the primary."""

    primary: str
    promotion: Promotion | None = None
    indexes: dict[str, int] = msgspec.field(default_factory=dict)
    """By stream, the primary's index of the last change that it has."""
    reaches_primary: bool = False


class PromotionResult(Record, frozen=True, kw_only=True):
    """The outcome of a promotion."""

    primary_datacenter: str
    """The datacenter that is now the primary."""
    former_primary: str
    """The datacenter that it has replaced. Empty if it was the primary already."""
    warnings: tuple[str, ...]
    """The objections that were overruled, and the datacenters that did not answer."""


def advertised_rank(tags: Mapping[str, str]) -> tuple[int, str] | None:
    """The :attr:`Promotion.rank` in a server's gossip tags."""
    epoch, _, name = tags.get(PRIMARY, "").partition(":")
    return (int(epoch), name) if name and epoch.isdecimal() else None
