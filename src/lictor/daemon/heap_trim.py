"""Returns freed memory to the system.

glibc gives back only the end of its heap. What a large result or deleted keys have left before that
would stay resident for as long as the agent runs.
"""

from __future__ import annotations

import ctypes
from typing import Final

from lictor.runtime.interfaces import Clock

TRIM_INTERVAL: Final = 15.0
"""Seconds."""


async def run_heap_trim(clock: Clock) -> None:
    """Trim the heap periodically, until cancelled. Other C libraries have no such call."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    while trim is not None:
        await clock.sleep(TRIM_INTERVAL)
        trim(0)
