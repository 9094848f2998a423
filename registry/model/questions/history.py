"""Questions about the history and the audit log."""

from __future__ import annotations

from .base import Question


class ReadHistoryStatus(Question, frozen=True, tag="ReadHistoryStatus"):
    """How far back the history reaches. Value: ``HistoryStatus``."""


class ListRevisions(Question, frozen=True, tag="ListRevisions"):
    """The revisions of a key (kind ``kv``) or config entry. Value: a list, newest first."""

    kind: str
    name: str
    limit: int


class ListKeyEvents(Question, frozen=True, tag="ListKeyEvents"):
    """The changes below a prefix, or only the deletions of keys that do not exist now.

    Value: ``KeyEvents``. It begins after the change of ``after_key`` at ``after_index``, if given.
    """

    prefix: str
    only_deleted: bool
    limit: int
    after_index: int = 0
    after_key: str = ""


class ListKeyDeletes(Question, frozen=True, tag="ListKeyDeletes"):
    """The deletes of keys below a prefix that do not exist now. Value: ``KeyDeletes``."""

    prefix: str
    limit: int
    before: int = 0
    """Only the deletes before this index, if given."""


class PlanUndelete(Question, frozen=True, tag="PlanUndelete"):
    """How to bring back what one delete removed of a key or prefix.

    Value: ``UndeletePlan``, or ``None`` if no such delete is known.
    """

    key: str
    recurse: bool
    index: int = 0
    """The index of the delete; 0 for the latest."""


class ReadKeyCoverage(Question, frozen=True, tag="ReadKeyCoverage"):
    """What the history would keep of a key, or of those below it. Value: ``KeyCoverage``."""

    key: str
    recurse: bool


class ReadTimeline(Question, frozen=True, tag="ReadTimeline"):
    """The status changes of a service's checks. Value: a list of ``StatusChange``, newest first."""

    service: str
    limit: int


class PlanRollback(Question, frozen=True, tag="PlanRollback"):
    """How keys differ from their past, given as in :class:`At`. Value: ``RollbackPlan``."""

    key: str
    recurse: bool
    index: int
    time: int


class ReadChanges(Question, frozen=True, tag="ReadChanges"):
    """The changes below ``prefixes`` and of ``services``. Value: ``ChangePage``."""

    prefixes: tuple[str, ...]
    services: tuple[str, ...]
    after: int | None
    """An index; ``None`` for the current state as one event."""
    attempt: int = 0
    """Makes a repeated question a new one, so that ``through`` is not that of a cached answer."""


class ReadAudit(Question, frozen=True, tag="ReadAudit"):
    """Audit records after the number ``after``, or the newest. Value: ``AuditPage``."""

    after: int | None
    limit: int
    with_older: bool = False
    """Also the protected records before the consecutive ones."""


class SearchAudit(Question, frozen=True, tag="SearchAudit"):
    """The newest audit records that match, or the first after ``after``.

    Value: a list of ``AuditMatch``, oldest first. A field with its default matches every record.
    """

    limit: int
    object: str = ""
    accessor: str = ""
    """Also matches the token's description."""
    operation: str = ""
    outcome: str = ""
    since: int = 0
    until: int = 0
    """Nanoseconds since the Unix epoch; both are included."""
    after: int | None = None
    before: int | None = None
    """Numbers of records; both are excluded."""
