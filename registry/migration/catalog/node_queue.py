"""The nodes that wait for a pass of the mirror."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from .node_sync import Outcome


@dataclass(slots=True)
class Pass:
    """One look at one node."""

    name: str
    done: asyncio.Event = field(default_factory=asyncio.Event)
    outcome: Outcome | None = None
    """``None`` until it is done, and if it has failed."""


class NodeQueue:
    """First in, first out. A node waits once however often it is added, and has one worker."""

    def __init__(self) -> None:
        self._waiting: dict[str, Pass] = {}
        self._running: set[str] = set()
        self._ready: asyncio.Queue[str] = asyncio.Queue()

    @property
    def is_idle(self) -> bool:
        """Whether no pass waits or runs."""
        return not (self._waiting or self._running)

    def add(self, name: str) -> Pass:
        """The next pass over ``name``, which has not begun yet."""
        if name not in self._waiting:
            self._waiting[name] = Pass(name)
            if name not in self._running:
                self._ready.put_nowait(name)
        return self._waiting[name]

    async def take(self) -> Pass:
        """Begin the next pass. The caller must :meth:`finish` it."""
        name = await self._ready.get()
        self._running.add(name)
        return self._waiting.pop(name)

    def finish(self, taken: Pass) -> None:
        """End a pass, and wake those who wait for it."""
        self._running.remove(taken.name)
        taken.done.set()
        if taken.name in self._waiting:
            self._ready.put_nowait(taken.name)
