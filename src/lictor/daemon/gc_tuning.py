"""Garbage collector tuning: short pauses, and no garbage that stays.

Python's full collections scan every container, so their survivors are frozen once that gets slow.
A frozen object may still end in a cycle. ``gc_sweeps.py`` decides when to collect those too.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

SLOW_COLLECTION: Final = 0.005
"""Seconds. The survivors of a slower full collection are frozen."""

FULL: Final = 2
"""The generation of a full collection."""


@contextmanager
def paused() -> Iterator[None]:
    """No collections meanwhile; what was created meanwhile is frozen.

    It is meant for imports, which create many objects and little garbage.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def tracked_objects() -> list[object]:
    """The objects that the collector tracks, frozen or not. If any was frozen, all then are."""
    if not gc.get_freeze_count():
        return gc.get_objects()
    gc.unfreeze()
    try:
        return gc.get_objects()
    finally:
        gc.freeze()


def collect_all() -> int:
    """Collect frozen garbage too, and freeze the survivors. Returns the number of objects found."""
    gc.unfreeze()
    found = gc.collect()
    gc.freeze()
    gc.collect()  # or Python would put off the next full one in proportion to those survivors
    return found


class Collector:
    """Freezes long-lived objects (``gc.freeze``) whenever a full collection becomes slow."""

    def __init__(self, *, now: Callable[[], float] = time.perf_counter) -> None:
        self._now = now
        self._began = 0.0
        self.longest = 0.0
        """Seconds of the longest full collection so far."""

    def start(self) -> None:
        """Freeze the objects created at startup, and start timing collections."""
        gc.collect()
        gc.freeze()
        gc.callbacks.append(self.on_collection)

    def stop(self) -> None:
        """Stop timing collections, and unfreeze everything."""
        gc.callbacks.remove(self.on_collection)
        gc.unfreeze()

    def on_collection(self, phase: str, about: Mapping[str, Any]) -> None:
        """The callback that runs before and after each collection."""
        if about["generation"] != FULL:
            return
        if phase == "start":
            self._began = self._now()
            return
        took = self._now() - self._began
        self.longest = max(self.longest, took)
        if took > SLOW_COLLECTION:
            gc.freeze()  # right after a collection, so no garbage is frozen
