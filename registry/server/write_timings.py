"""Times a leader's writes from proposal to result, by kind, with one callback for each batch."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import get_args

from lictor.registry.model.commands.base import Command
from lictor.registry.state.declarations import COMMANDS, Timing
from lictor.runtime.histogram import Buckets


class WriteTimings:
    """The durations of one server's proposals, which end in the order in which they began."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.seconds: dict[str, Buckets] = {kind: Buckets() for kind in get_args(Timing)}
        self._by_type = {
            type_: self.seconds[each.timing] for type_, each in COMMANDS.items() if each.timing
        }
        self._pending: deque[tuple[asyncio.Future[object], Buckets, float]] = deque()
        """Only the first has a callback, which also takes those that are done behind it."""

    def start(self, command: Command, applied: asyncio.Future[object], began: float) -> None:
        """Time ``command`` until ``applied`` is done."""
        if (seconds := self._by_type.get(type(command))) is not None:
            if not self._pending:
                applied.add_done_callback(self._count_done)
            self._pending.append((applied, seconds, began))

    def _count_done(self, _: asyncio.Future[object]) -> None:
        pending, now = self._pending, self._now()
        while pending and pending[0][0].done():
            _, seconds, began = pending.popleft()
            seconds.observe(now - began)
        if pending:
            pending[0][0].add_done_callback(self._count_done)
