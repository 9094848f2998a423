"""A deterministic event loop in virtual time, which runs the agent's asyncio code unchanged.

There are no sockets and no threads: executor jobs run inline. Every callback has an owner. While an
owner is *held*, time advances and its callbacks are queued in order until it is released.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, override

RESOLUTION = 1e-8
"""Timers due within these seconds fire now. Below float precision, time would stop at 194 days."""


class Stalled(Exception):
    """A deadlock: every task in the simulation waits, and no timer is scheduled."""


class _Selector:
    """A selector that advances virtual time instead of waiting."""

    def __init__(self) -> None:
        self.now = 0.0

    def select(self, timeout: float | None) -> list[Any]:
        if timeout is None:
            raise Stalled("nothing is left to happen, and the world still waits")
        if timeout > 0:
            self.now += timeout
        return []


class _Nothing(asyncio.Handle):
    """A handle that was cancelled before it began."""

    def __init__(self) -> None:
        self._cancelled = True


class _Gate(deque[asyncio.Handle]):
    """The ready queue. It sets aside the callbacks of held owners."""

    def __init__(self, loop: VirtualLoop) -> None:
        super().__init__()
        self._loop = loop
        self._nothing = _Nothing()

    @override
    def popleft(self) -> asyncio.Handle:
        handle = super().popleft()
        if self._loop.held:
            owner = handle._context.get(self._loop.owner)  # type: ignore[attr-defined]  # noqa: SLF001 - asyncio names no other way
            if owner in self._loop.held:
                self._loop.held[owner].append(handle)
                return self._nothing
        return handle


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop whose time starts at 0.0 and jumps to the next timer."""

    def __init__(self) -> None:
        super().__init__()
        self._selector = _Selector()
        self._clock_resolution = RESOLUTION
        self.owner: contextvars.ContextVar[Any] = contextvars.ContextVar("owner", default=None)
        """The owner of the running code; inherited by every task and callback."""
        self.tasks: dict[int, tuple[Any, asyncio.Task[Any]]] = {}
        """Unfinished tasks with their owners, in the order they were made."""
        self._made = 0
        self.held: dict[Any, list[asyncio.Handle]] = {}
        """The held owners, with their queued callbacks."""
        self._ready: deque[asyncio.Handle] = _Gate(self)
        self.set_task_factory(self._make_task)

    @override
    def time(self) -> float:
        """Virtual time, in seconds."""
        return self._selector.now

    def hold(self, owner: Any) -> None:
        """Run nothing that belongs to ``owner`` until :meth:`release`."""
        self.held.setdefault(owner, [])

    def release(self, owner: Any) -> None:
        """Run the queued callbacks of ``owner``, and stop holding it."""
        self._ready.extend(self.held.pop(owner, []))

    @override
    def run_in_executor[*Ts, T](
        self, executor: Any, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        """Run ``func`` at once: a thread would make two runs differ."""
        del executor
        done: asyncio.Future[T] = self.create_future()
        try:
            done.set_result(func(*args))
        except Exception as error:  # noqa: BLE001 - it is raised where it is awaited
            done.set_exception(error)
        return done

    def _make_task[T](
        self,
        loop: asyncio.AbstractEventLoop,
        coroutine: Coroutine[Any, Any, T],
        context: contextvars.Context | None = None,
        **options: Any,
    ) -> asyncio.Task[T]:
        task = asyncio.Task(coroutine, loop=loop, context=context, **options)
        self._made += 1
        number = self._made
        owner = self.owner.get() if context is None else context.get(self.owner)
        self.tasks[number] = (owner, task)
        task.add_done_callback(lambda _: self.tasks.pop(number, None))
        return task

    def _process_events(self, event_list: list[Any]) -> None:
        del event_list

    def _write_to_self(self) -> None:
        pass  # there is no other thread to wake
