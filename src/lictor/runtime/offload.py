"""Runs long computations in threads that take turns with the event loop.

The interpreter preempts such a thread, but a busy loop would wait for the GIL after every system
call. So the thread also pauses after each time slice, until the loop has finished its iteration.
"""

from __future__ import annotations

import asyncio
import atexit
import threading
from collections.abc import Callable
from contextlib import suppress
from threading import Event, Thread
from typing import Final

TIME_SLICE: Final = 0.005
"""Seconds for which a computation runs before it waits for the loop."""

CLOSED_LOOP_POLL: Final = 1.0
"""Seconds between two checks of whether the loop that is waited for still exists."""

THREAD_NAME: Final = "offload"

EXIT_TIMEOUT: Final = 2.0
"""Seconds for which the interpreter waits for each abandoned computation when it exits."""


@atexit.register
def _join_threads() -> None:
    """A daemon thread that is stopped inside Rust or C++ code would abort the process."""
    for thread in threading.enumerate():
        if thread.name == THREAD_NAME:
            thread.join(EXIT_TIMEOUT)


async def offload[T](action: Callable[[Callable[[], None]], T], *, now: Callable[[], float]) -> T:
    """See :class:`~.interfaces.Offload`."""
    job = _Job(action, now)
    Thread(target=job.run, name=THREAD_NAME, daemon=True).start()
    try:
        await job.done.wait()
    finally:
        job.is_abandoned = True
    return job.result()


class _Job[T]:
    def __init__(self, action: Callable[[Callable[[], None]], T], now: Callable[[], float]) -> None:
        self._action = action
        self._loop = asyncio.get_running_loop()
        self._now = now
        self._resumed = self._now()
        self._results: list[T] = []
        self._errors: list[BaseException] = []
        self.done = asyncio.Event()
        self.is_abandoned = False

    def run(self) -> None:
        try:
            self._results.append(self._action(self._pause))
        except BaseException as error:  # noqa: BLE001 - it is raised where it is awaited
            if not self.is_abandoned:
                self._errors.append(error)
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self.done.set)

    def result(self) -> T:
        if self._errors:
            raise self._errors.pop()  # popped, as its traceback refers to this job
        return self._results.pop()

    def _pause(self) -> None:
        if self.is_abandoned:
            raise asyncio.CancelledError
        if self._now() - self._resumed < TIME_SLICE:
            return
        turn = Event()
        self._loop.call_soon_threadsafe(turn.set)
        while not turn.wait(CLOSED_LOOP_POLL):
            if self._loop.is_closed():
                raise asyncio.CancelledError
        self._resumed = self._now()
