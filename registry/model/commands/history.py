"""Commands of the history and the audit log."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.audit import AuditEvent
from lictor.registry.model.history import Retention

from .base import Command
from .mesh import audited_entry


class SetRetention(Command, frozen=True, tag="history-retention"):
    """Set the limits of the history and the audit log, which turns them on or off."""

    retention: Retention


class SetFairRetention(Command, frozen=True, tag="history-fair-retention"):
    """:class:`SetRetention` with ``fair``."""

    retention: Retention


class RollBackKeys(Command, frozen=True, tag="kv-rollback"):
    """Give a key, or all below a prefix, the values that they had at the index ``to``.

    Result: false, with nothing changed, if one of them has changed after the index ``expected``.
    """

    key: str
    recurse: bool
    to: int
    expected: int

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}*" if self.recurse else f"kv/{self.key}"]


class PurgeHistory(Command, frozen=True, tag="kv-purge"):
    """Erase the past values of a key, or of all below a prefix. Result: their number."""

    key: str
    recurse: bool

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}*" if self.recurse else f"kv/{self.key}"]


class PurgeEntry(Command, frozen=True, tag="entry-purge"):
    """Erase the past revisions of a config entry in this datacenter. Result: their number."""

    kind: str
    name: str

    @override
    def targets(self) -> Iterable[str]:
        return [audited_entry(self.kind, self.name)]


class RecordAudit(Command, frozen=True, tag="audit"):
    """Add requests that have no command of their own to the audit log."""

    events: tuple[AuditEvent, ...]
