"""The nodes that wait for a pass of the mirror."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice

from .node_sync import Outcome


@dataclass(slots=True)
class Pass:
    """One look at one node."""

    name: str
    queued_at: float
    done: asyncio.Event = field(default_factory=asyncio.Event)
    outcome: Outcome | None = None
    """``None`` until it is done, and if it has failed."""


class NodeQueue:
    """First in, first out. A node waits once however often it is added, and has one worker."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiting: dict[str, Pass] = {}
        self._running: dict[str, Pass] = {}
        self._ready: asyncio.Queue[str] = asyncio.Queue()

    @property
    def lag(self) -> float:
        """Seconds since the oldest unfinished pass was queued."""
        passes = (*islice(self._waiting.values(), 1), *self._running.values())
        return max((self._now() - each.queued_at for each in passes), default=0.0)

    @property
    def names(self) -> list[str]:
        """The nodes with an unfinished pass."""
        return [*self._running, *self._waiting]

    def add(self, name: str) -> Pass:
        """The next pass over ``name``, which has not begun yet."""
        if name not in self._waiting:
            self._waiting[name] = Pass(name, self._now())
            if name not in self._running:
                self._ready.put_nowait(name)
        return self._waiting[name]

    async def take(self) -> Pass:
        """Begin the next pass. The caller must :meth:`finish` it."""
        name = await self._ready.get()
        taken = self._running[name] = self._waiting.pop(name)
        return taken

    def finish(self, taken: Pass) -> None:
        """End a pass, and wake those who wait for it."""
        del self._running[taken.name]
        taken.done.set()
        if taken.name in self._waiting:
            self._ready.put_nowait(taken.name)
