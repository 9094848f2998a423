"""A trace of the resolver's decisions, for ``dns explain``."""

from __future__ import annotations

from typing import Final, override

from lictor.registry.model.records import CheckServiceNode

from .codec.records import Record
from .ttls import TTL
from .zone import Lookup


class Trace:
    """Receives and discards the decisions about one question. CNAME targets are not traced."""

    enabled = False
    """Whether to compute details that the reply itself does not need."""

    def read(self, lookup: Lookup) -> None:
        """The name was parsed as ``lookup``; this resets the trace."""

    def set_ttl(self, ttl: TTL) -> None:
        """``ttl`` applies to the answers."""

    def note(self, text: str) -> None:
        """Record any other decision."""

    def omit(self, instance: CheckServiceNode, reason: str) -> None:
        """``instance`` is omitted."""

    def give(self, instance: CheckServiceNode, record: Record) -> None:
        """``record`` answers for ``instance``, unless it is truncated later."""


NO_TRACE: Final = Trace()


class RecordingTrace(Trace):
    """A trace that records the decisions."""

    enabled = True

    def __init__(self) -> None:
        self.lookup: Lookup | None = None
        self.ttl: TTL | None = None
        self.notes: list[str] = []
        self.left_out: list[tuple[CheckServiceNode, str]] = []
        self.given: list[tuple[CheckServiceNode, Record]] = []

    @override
    def read(self, lookup: Lookup) -> None:
        self.lookup, self.ttl = lookup, None
        self.notes.clear()
        self.left_out.clear()
        self.given.clear()

    @override
    def set_ttl(self, ttl: TTL) -> None:
        self.ttl = ttl

    @override
    def note(self, text: str) -> None:
        self.notes.append(text)

    @override
    def omit(self, instance: CheckServiceNode, reason: str) -> None:
        self.left_out.append((instance, reason))

    @override
    def give(self, instance: CheckServiceNode, record: Record) -> None:
        self.given.append((instance, record))
