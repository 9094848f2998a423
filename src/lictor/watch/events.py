"""Which events an event watch has handed to its handler."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from threading import Lock
from typing import Any, Final

from lictor.runtime.lru import LRUMap

REMEMBERED: Final = 1024
"""Event IDs. An agent lists its last 256 events, so an ID is forgotten after the agent drops it."""


class DeliveredEvents:
    """The IDs of the latest delivered events. Thread-safe.

    A position in the agent's list would not do: the list loses its start when it is full, and is
    empty after a restart or while the token may not read events.
    """

    def __init__(self) -> None:
        self._ids: LRUMap[str, None] = LRUMap(REMEMBERED)
        self._has_begun = False
        self._lock = Lock()

    def claim(self, listed: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]] | None:
        """The new events of ``listed``, which the caller must deliver; ``None`` if no call is due.

        The first call is due even without events.
        """
        with self._lock:
            new = [event for event in listed if event["ID"] not in self._ids]
            for event in new:
                self._ids.put(event["ID"], None)
            is_first, self._has_begun = not self._has_begun, True
        return new if new or is_first else None
