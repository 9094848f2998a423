"""A timeout for a call to another server, on the runtime's clock."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine

from lictor.registry.errors import Unavailable
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait


async def within[T](
    clock: Clock,
    seconds: float,
    call: Coroutine[object, None, T],
    *,
    peer: str = "the primary datacenter",
    late: str = "",
) -> T:
    """The result of a ``call`` to ``peer``.

    Raises:
        Unavailable: it took more than ``seconds``, and was cancelled. ``late`` is its message.
    """
    done = asyncio.Event()
    task = asyncio.get_running_loop().create_task(call)
    task.add_done_callback(lambda _: done.set())
    try:
        if not await clock.wait(done, until=clock.now() + seconds):
            raise Unavailable(late or f"{peer} did not answer in time")
        return task.result()
    finally:
        await cancel_and_wait(task)
