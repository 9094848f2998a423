"""A copy of catalog rows that follows both our writes and reads that run beside them. No I/O."""

from __future__ import annotations


class Mirror[T]:
    """Rows by ID. A read never undoes a write that it may have missed."""

    def __init__(self) -> None:
        self.rows: dict[str, T] = {}
        self.version = 0
        """Counts our writes. Note it before a read, for :meth:`merge`."""
        self._written: dict[str, int] = {}
        self._replaced = 0

    def write(self, id_: str, row: T | None) -> None:
        """Record a write of ours; ``None`` is a delete."""
        self.version += 1
        self._written[id_] = self.version
        self._put(id_, row)

    def replace(self, rows: dict[str, T]) -> None:
        """Take the result of a read during which we wrote nothing."""
        self.version += 1
        self.rows, self._written, self._replaced = rows, {}, self.version

    def merge(self, rows: dict[str, T], *, since: int) -> None:
        """Take the result of a read that began at the version ``since``."""
        if since < self._replaced:
            return
        self._written = {id_: at for id_, at in self._written.items() if at > since}
        ours, self.rows = self.rows, rows
        for id_ in self._written:
            self._put(id_, ours.get(id_))

    def _put(self, id_: str, row: T | None) -> None:
        if row is None:
            self.rows.pop(id_, None)
        else:
            self.rows[id_] = row
