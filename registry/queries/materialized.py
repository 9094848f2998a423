"""Materialized results: lists of rows that follow the state at a cost that follows the change.

A :class:`Result` has all rows of a question, for no token in particular. Commands only mark its
records; the next read evaluates those. A :class:`Selection` follows a result in the same way, with
the rows that a ``?filter=`` matches or that some tokens may read. Both work in slices, against the
present state, and keep their progress.

Invariant
    A row is that of the present state unless its record is in ``_backlog`` or ``_marked``. So with
    both empty, the result equals a fresh evaluation.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Iterator
from heapq import heapify, heappop
from itertools import islice
from typing import Any, Final, TypeAlias, override

from lictor.registry.acl.check_credentials import Owner, owners_in
from lictor.registry.compat.encoding import units_of
from lictor.registry.limits.budget import spend, spent
from lictor.registry.model.questions.base import Question
from lictor.registry.state.store import State
from lictor.registry.state.table import Topic
from lictor.registry.state.view import View

from .row_source import Range, RowSource, count_in, is_followed, keys_in
from .rows import Key, Row, RowList
from .shared_rows import SharedRows

BASE_COST: Final = 1500
ROW_COST: Final = 450
"""Estimated bytes of a list without rows, and of a row besides its encodings."""

ENCODED_FACTOR: Final = 3
"""The JSON of all rows and of the whole list, as a multiple of their MessagePack."""

MIN_LAG: Final = 256
"""Changes that a list may always fall behind before it is dropped."""

MAX_GRACE: Final = 256
GRACE_BYTES: Final = 256 * 1024
"""A list without a watcher is spared from eviction once for each of these bytes, up to the maximum,
which is also that of one being built."""


SCAN_BATCH: Final = 32
"""Rows that a new selection tests between two looks at its allowance."""

Predicate: TypeAlias = Callable[[Any], bool]
Show: TypeAlias = Callable[[Any], object]


class Outdated(Exception):
    """The question now reads other ranges of records, so its result must be built again."""


class Materialized:
    """Rows that are kept up to date, and the selections of them."""

    def __init__(self, *, is_map: bool) -> None:
        self.current = SharedRows(RowList(), is_map=is_map)
        self.topic: Topic = (object(),)
        """What the answers made from it depend on."""
        self.selections: OrderedDict[Hashable, Selection] = OrderedDict()
        """Least recently updated first."""
        self.replaced = 0
        """How many rows have been added, changed or removed so far."""
        self.awaited_by: Question | None = None
        """The question whose reader waits for it to be finished."""
        self.was_read = True
        """Set by every read, and cleared by every sweep."""
        self._grace = 0
        """How often it is still spared from eviction without a watcher."""
        self._was_encoded = False

    @property
    def cost(self) -> int:
        """Its estimated size in bytes."""
        self._was_encoded |= self.current.is_encoded
        return BASE_COST + self._was_encoded * ENCODED_FACTOR * self.current.rows.size_bytes

    def note_read(self, *, is_finished: bool) -> None:
        """Note a slice of work. One that was built in slices must last until it is watched."""
        self.was_read = True
        self._grace = min(self._grace, self.cost // GRACE_BYTES) if is_finished else MAX_GRACE

    def is_spared(self, *, is_watched: bool) -> bool:
        """Whether it must not be evicted now. Its watchers are away briefly after each change."""
        self._grace = min(self.cost // GRACE_BYTES, MAX_GRACE) if is_watched else self._grace - 1
        return is_watched or self._grace >= 0

    def is_worth_keeping(self, _state: State, /) -> bool:
        """Whether it stays while it has no reader. A selection's tokens may all be gone."""
        return False

    def lagging(self) -> Selection | None:
        """A selection that keeps more outdated rows alive than there are current ones."""
        oldest = next(iter(self.selections.values()), None)
        limit = MIN_LAG + len(self.current.rows)
        return oldest if oldest and self.replaced - oldest.seen > limit else None

    def _apply(self, changes: dict[Key, Row | None]) -> None:
        if changes:
            old = self.current
            self._was_encoded |= old.is_encoded
            self.replaced += len(changes)
            self.current = SharedRows(old.rows.updated(changes), is_map=old.is_map)


class Result(Materialized):
    """All rows of ``question``, whose ``source`` has given ``ranges`` through ``view``."""

    def __init__(
        self, question: Question, source: RowSource, view: View, ranges: tuple[Range, ...]
    ) -> None:
        super().__init__(is_map=source.is_map)
        self.question = question
        self.source = source
        self.ranges = ranges
        self.index = 0
        """That of a fresh evaluation, once :meth:`advance` has finished."""
        self.range_topics = view.topics
        """What the ranges and the index rest on."""
        self.row_topics: set[Topic] = set()
        """What rows have read that marks none of them, such as a config entry."""
        self.services: Counter[str] = Counter()
        """How many rows have each service name that tokens must be able to read."""
        self.credential_owners: Counter[Owner] = Counter()
        """How many checks with credentials each owner has in the rows."""
        self._rows_index = 0
        self._indexed_at = -1
        self._backlog = [(each, keys_in(view, each)) for each in ranges]
        for _, keys in self._backlog:
            heapify(keys)  # in order, a slice adds to the last page only
        self._marked: dict[tuple[Range, Hashable], None] = {}
        self._marks_left = MIN_LAG + 2 * sum(len(keys) for _, keys in self._backlog)

    @property
    @override
    def cost(self) -> int:
        rows = self.current.rows
        return super().cost + ROW_COST * len(rows) + rows.size_bytes + self.source.size_bytes

    @override
    def is_worth_keeping(self, state: State, /) -> bool:
        """Not if as many records have changed as are left, as when its service is gone."""
        return len(self._marked) < sum(count_in(state, each) for each in self.ranges)

    def mark(self, within: Range, key: Hashable) -> bool:
        """Note that a record has changed; return whether following it is still worth the work."""
        self._marked[within, key] = None
        self._marks_left -= 1
        return self._marks_left > 0

    def advance(self, state: State, allowance: float) -> bool:
        """Evaluate rows until ``allowance`` units are spent; return whether it is up to date.

        Raises:
            Outdated: it cannot be brought up to date.
        """
        if self._backlog or self._marked:
            self._evaluate_rows(state, allowance)
            self._indexed_at = -1
        if self._backlog or self._marked:
            return False
        if self._indexed_at != state.index:
            view = View(state)
            view.raise_index(self._rows_index)
            if self.source.ranges(view) != self.ranges:
                raise Outdated
            self.index, self._indexed_at = view.index, state.index
            if view.topics != self.range_topics:
                self.range_topics = view.topics
            self._marks_left = MIN_LAG + 2 * sum(count_in(state, each) for each in self.ranges)
        return True

    def _evaluate_rows(self, state: State, allowance: float) -> None:
        view, rows = View(state), self.current.rows
        changes: dict[Key, Row | None] = {}
        for key, value in self._values(view, allowance):
            row = changes[key] = None if value is None else Row.of(key, value)
            spend(2 + units_of(len(row.packed)) if row else 1)
        service_of = self.source.guard.names.get("service")
        for key, row in tuple(changes.items()):
            old = rows.get(key)
            if (old and old.packed) == (row and row.packed):
                del changes[key]
            elif service_of is not None:
                self._count(service_of, row, 1)
                self._count(service_of, old, -1)
        self._apply(changes)
        self._rows_index = max(self._rows_index, view.index)
        if read := {topic for topic in view.topics if not is_followed(topic)} - self.row_topics:
            self.row_topics = self.row_topics | read
        self._backlog = [each for each in self._backlog if each[1]]

    def _values(self, view: View, allowance: float) -> Iterator[tuple[Key, object]]:
        for within, record in self._due():
            yield from self.source.rows(view, within, record)
            if spent() > allowance:
                break
        yield from self.source.aggregates()

    def _due(self) -> Iterator[tuple[Range, Hashable]]:
        for within, keys in self._backlog:
            while keys:
                yield within, heappop(keys)
        while self._marked:
            yield self._marked.popitem()[0]

    def _count(self, service_of: Callable[[Any], str | None], row: Row | None, step: int) -> None:
        if row is None:
            return
        if (name := service_of(row.value)) is not None:
            _add(self.services, name, step)
        for owner in owners_in(row.value):
            _add(self.credential_owners, owner, step)


def _add(counts: Counter[Any], name: Hashable, step: int) -> None:
    counts[name] += step
    if not counts[name]:
        del counts[name]


class Selection(Materialized):
    """The rows of ``parent`` for which ``matches`` is true. ``name`` says which those are.

    ``show`` changes a record, or returns the same object. ``name`` then says how, too.
    """

    def __init__(
        self, parent: Materialized, name: Hashable, matches: Predicate, show: Show | None = None
    ) -> None:
        super().__init__(is_map=parent.current.is_map)
        self.parent = parent
        self.name = name
        self.is_transient = False
        """Whether it is dropped once its one reader has it."""
        self.seen = parent.replaced
        self._matches = matches
        self._show = show
        self._source = parent.current.rows
        """The version of the parent that it follows once the next two are used up."""
        self._unseen: Iterator[Row] = iter(self._source)
        self._pending: Iterator[tuple[Key, Row | None]] = iter(())

    @property
    @override
    def cost(self) -> int:
        return super().cost + 16 * len(self.current.rows)

    def advance(self, allowance: float) -> bool:
        """As :meth:`Result.advance`, for a parent that is up to date."""
        while self._select(allowance):
            latest = self.parent.current.rows
            if self._source is latest:
                return True
            self._pending = iter(latest.changes_since(self._source).items())
            self._source, self.seen = latest, self.parent.replaced
            self.parent.selections.move_to_end(self.name)
        return False

    def _select(self, allowance: float) -> bool:
        """Go through the pending changes; return whether that was all of them."""
        rows, matches, show, is_done = self.current.rows, self._matches, self._show, False
        changes: dict[Key, Row | None] = {}
        while not is_done:
            if unseen := list(islice(self._unseen, SCAN_BATCH)):
                selected = [row for row in unseen if matches(row.decoded)]
                changes |= {row.key: _shown(row, show) if show else row for row in selected}
                spend(len(unseen))
            elif change := next(self._pending, None):
                key, row = change
                if row is not None and matches(row.decoded):
                    changes[key] = _shown(row, show) if show else row
                elif rows.get(key) is not None:
                    changes[key] = None
                spend(1)
            else:
                is_done = True
            if spent() > allowance:
                break
        self._apply(changes)
        return is_done


def _shown(row: Row, show: Show) -> Row:
    value = show(row.decoded)
    if value is row.decoded:
        return row
    spend(2 + units_of(len(row.packed)))
    return Row.of(row.key, value)
