"""Counts the work of simulated agents: lines run, items of the state visited, and bytes sent.

A scan within one call into C, such as ``sorted(rows)``, runs no line. So the containers of the
state are replaced by ones that count what they hand out.
"""

import gc
import sys
from collections import Counter
from collections.abc import ItemsView, KeysView, ValuesView
from contextlib import contextmanager

from lictor.raft.simulation.streams import SimulatedStream
from lictor.registry.state.sorted_keys import SortedKeys

_TIMER_DRIVEN = ("lictor.raft.", "lictor.registry.membership.")
_visits = Counter()


def _visited(items):
    for item in items:
        _visits["items"] += 1
        yield item


class CountingDict(dict):
    def __iter__(self):
        return _visited(super().__iter__())

    def keys(self):
        return KeysView(self)

    def values(self):
        return ValuesView(self)

    def items(self):
        return ItemsView(self)

    def copy(self):
        return CountingDict(self.items())


class CountingKeys(SortedKeys):
    def __init__(self, keys=()):
        super().__init__()
        self.add_all(list(keys))

    def copy(self):
        return CountingKeys(super().between("", None))

    def between(self, first, end):
        return _visited(super().between(first, end))


def count_visits(state):
    """Make the present containers of ``state`` count the items that are read by iteration."""
    for holder in (state, *state.tables):
        for name in ("rows", "_changed", "lock_delays"):
            if hasattr(holder, name):
                setattr(holder, name, CountingDict(getattr(holder, name)))
    for table in state.tables:
        table.keys = CountingKeys(table.keys)
        table._tombstones.keys = CountingKeys(table._tombstones.keys)
        table._tombstones.deleted_at = CountingDict(table._tombstones.deleted_at)
        for name, entries in table._entries.items():
            table._entries[name] = CountingDict({k: CountingDict(v) for k, v in entries.items()})
    for name, by_key in state.history.versions.items():
        state.history.versions[name] = CountingDict(by_key)


@contextmanager
def counted_work():
    """A ``Counter`` of ``lines``, ``items`` and ``bytes``, complete when the block ends."""
    work, lines, visits = Counter(), 0, _visits["items"]

    def on_line(_frame, _event, _argument):
        nonlocal lines
        lines += 1
        return on_line

    def on_call(frame, _event, _argument):
        if frame.f_code is SimulatedStream.write.__code__:
            work["bytes"] += len(frame.f_locals["data"])
        module = frame.f_globals.get("__name__", "")
        is_counted = module.startswith("lictor.") and not module.startswith(_TIMER_DRIVEN)
        return on_line if is_counted else None

    tracer, collects = sys.gettrace(), gc.isenabled()
    gc.disable()  # it would run the finalizers of earlier tests
    sys.settrace(on_call)
    try:
        yield work
    finally:
        sys.settrace(tracer)
        if collects:
            gc.enable()
        work.update(lines=lines, items=_visits["items"] - visits)
