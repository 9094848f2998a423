"""Commands of the history and the audit log."""

from __future__ import annotations

from lictor.registry.model.audit import AuditEvent
from lictor.registry.model.history import Retention

from .base import Command


class SetRetention(Command, frozen=True, tag="history-retention"):
    """Set the limits of the history and the audit log, which turns them on or off."""

    retention: Retention


class SetFairRetention(Command, frozen=True, tag="history-fair-retention"):
    """:class:`SetRetention` with ``fair``. An older server stops at it, instead of diverging."""

    retention: Retention


class RollBackKeys(Command, frozen=True, tag="kv-rollback"):
    """Give a key, or all below a prefix, the values that they had at the index ``to``.

    Result: false, with nothing changed, if one of them has changed after the index ``expected``.
    """

    key: str
    recurse: bool
    to: int
    expected: int


class PurgeHistory(Command, frozen=True, tag="kv-purge"):
    """Erase the past values of a key, or of all below a prefix. Result: their number."""

    key: str
    recurse: bool


class PurgeEntry(Command, frozen=True, tag="entry-purge"):
    """Erase the past revisions of a config entry in this datacenter. Result: their number."""

    kind: str
    name: str


class RecordAudit(Command, frozen=True, tag="audit"):
    """Add requests that have no command of their own to the audit log."""

    events: tuple[AuditEvent, ...]
