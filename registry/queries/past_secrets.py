"""Hides the secrets of past config entries from a read of the past, and so from all it derives."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import Any, cast, override

from lictor.connect.discovery.config_entries import AnyEntry
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import Filtered, Near, WithToken
from lictor.registry.model.records import ServiceIntentions
from lictor.registry.state.store import State
from lictor.registry.state.table import Table
from lictor.registry.state.view import View

from .acl_filter import Caller
from .entry_secrets import past_entry


def shown_entry(caller: Caller, live: State, entry: Any) -> Any:
    """What ``caller`` may see of a revision of a config entry."""
    if entry is None or isinstance(entry, ServiceIntentions):
        return entry
    current = live.config_entries.rows.get(live.config_entries.key_of(entry))
    return entry if entry is current else past_entry(entry, current, caller.authorizer)


def hide_secrets(view: View, live: State, question: Question) -> None:
    """Make the past state of ``view`` show what the token in ``question``, if any, may see."""
    while isinstance(question, Filtered | Near):
        question = question.question
    if isinstance(question, WithToken):
        caller = Caller(view, question.secret, question.manner)
        shown = _ShownTable(view.state.config_entries, lambda row: shown_entry(caller, live, row))
        view.state.config_entries = cast("Table[AnyEntry]", shown)


class _ShownTable:
    """A table whose records pass through ``show``."""

    def __init__(self, table: Table[Any], show: Callable[[Any], Any]) -> None:
        self._table = table
        self._show = show
        self.rows = _ShownRows(table.rows, show)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._table, name)

    def by(self, index: str, entry: Hashable) -> list[Any]:
        return list(map(self._show, self._table.by(index, entry)))


class _ShownRows(Mapping[Hashable, Any]):
    def __init__(self, rows: Mapping[Hashable, Any], show: Callable[[Any], Any]) -> None:
        self._rows = rows
        self._show = show

    @override
    def __getitem__(self, key: Hashable) -> Any:
        return self._show(self._rows[key])

    @override
    def __iter__(self) -> Iterator[Hashable]:
        return iter(self._rows)

    @override
    def __len__(self) -> int:
        return len(self._rows)
