"""Serves the connections of one event loop iteration together, then sends their responses.

Python code runs much slower once it has left the processor's caches. A system call evicts it, and
so does the rest of a request's own path. Each write may also wake the client. So all reads come
first, then the requests, stage by stage, and then the writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from itertools import filterfalse, islice
from operator import call
from typing import Final

from lictor.runtime.work_queue import Steps

MAX_TOGETHER: Final = 32
"""Connections that go through the stages together. The first waits for the last."""

MAX_WRITES: Final = 8
"""Responses that are held back at most. With more, the clients would be idle meanwhile."""


class Batch:
    """The work of one HTTP server that waits for the end of this iteration."""

    def __init__(self) -> None:
        self._ready: dict[Callable[[], Steps[None]], None] = {}
        self._writes: list[tuple[asyncio.Transport, bytes]] = []
        self._is_scheduled = False
        self._loop = asyncio.get_running_loop()

    def __contains__(self, stages: Callable[[], Steps[None]]) -> bool:
        return stages in self._ready

    def serve(self, stages: Callable[[], Steps[None]]) -> None:
        """Run ``stages`` once soon, when every earlier :meth:`write` is done. It must not raise.

        It has a context of its own. Where it yields, the others catch up, but not the event loop.
        """
        self._ready[stages] = None
        if not self._is_scheduled:
            self._schedule()

    def write(self, transport: asyncio.Transport, data: bytes) -> None:
        """Write ``data`` soon. Until then, nothing else may write to ``transport`` or close it."""
        self._writes.append((transport, data))
        if len(self._writes) >= MAX_WRITES:
            self.flush()
        elif not self._is_scheduled:
            self._schedule()

    def flush(self) -> None:
        """Do the writes now."""
        writes, self._writes = self._writes, []
        for transport, data in writes:
            if not transport.is_closing():
                transport.write(data)

    def _schedule(self) -> None:
        self._is_scheduled = True
        self._loop.call_soon(self._run)

    def _run(self) -> None:
        try:
            if self._writes:
                self.flush()
            ready, self._ready = iter(self._ready), {}
            while some := list(islice(ready, MAX_TOGETHER)):
                steps = [partial(copy_context().run, next, stages(), "ended") for stages in some]
                while steps:
                    steps = list(filterfalse(call, steps))
                self.flush()
        finally:
            self._is_scheduled = False
            if self._ready or self._writes:
                self._schedule()
