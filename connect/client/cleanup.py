"""Cleanup that completes although its caller is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable


async def complete(cleanup: Awaitable[object]) -> None:
    """Await ``cleanup`` in its own task. A cancellation of the caller is raised after its end."""
    task = asyncio.ensure_future(cleanup)
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancelled = error
    task.result()
    if cancelled is not None:
        raise cancelled
