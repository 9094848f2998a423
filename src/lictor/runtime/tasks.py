"""Background tasks that end with their owner."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable, Coroutine, Iterator


class Abandonable[T](asyncio.Future[T]):
    """The result of work that has no task to cancel."""

    @abstractmethod
    def abandon(self) -> None:
        """Stop the work, as its result is not needed. That may then never arrive."""


async def cancel_and_wait(*tasks: asyncio.Task[object] | None) -> None:
    """Cancel ``tasks`` and wait for their end, discarding their errors. ``None`` is skipped."""
    given = [task for task in tasks if task is not None]
    for task in given:
        task.cancel()
    await asyncio.gather(*given, return_exceptions=True)


def shield[T](work: Awaitable[T]) -> asyncio.Future[T]:
    """The outcome of ``work``, which goes on if the waiter is cancelled.

    ``asyncio.shield`` would then log a traceback even for an error that others handle.
    """
    shared = asyncio.ensure_future(work)
    if shared.done():
        return shared
    waiter: asyncio.Future[T] = shared.get_loop().create_future()

    def pass_on(_: object) -> None:
        if shared.cancelled():
            waiter.cancel()
            return
        error = shared.exception()
        if waiter.done():
            return
        if error is None:
            waiter.set_result(shared.result())
        else:
            waiter.set_exception(error)

    shared.add_done_callback(pass_on)
    waiter.add_done_callback(lambda _: shared.remove_done_callback(pass_on))
    return waiter


class TaskSet:
    """The unfinished tasks of one owner; the event loop itself holds only weak references.

    They stay in the order of their start, so that a seeded simulation cancels them in one order.
    """

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[None], None] = {}

    def __len__(self) -> int:
        return len(self._tasks)

    def __iter__(self) -> Iterator[asyncio.Task[None]]:
        return iter(self._tasks)

    def start(
        self, work: Coroutine[object, None, None], name: str | None = None
    ) -> asyncio.Task[None]:
        """Run ``work`` as a task of this set."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self.add(task)
        return task

    def add(self, task: asyncio.Task[None]) -> None:
        """Hold ``task`` until it is done."""
        if task not in self._tasks:
            self._tasks[task] = None
            task.add_done_callback(self._tasks.pop)
