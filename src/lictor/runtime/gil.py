"""Lets other threads run during a loop over a library that releases the GIL only briefly.

A waiting thread wakes too late for such a release, and each one restarts its wait for a forced
switch. So a worker thread could keep the event loop from running until it has finished.
"""

from __future__ import annotations

import time
from itertools import count
from typing import Final

EVERY: Final = 64
PAUSE: Final = 0.0002
"""Seconds."""

_calls: Final = count(1)


def share_gil() -> None:
    """Call it beside each call of the library. Now and then it releases the GIL for long enough."""
    if next(_calls) % EVERY == 0:
        time.sleep(PAUSE)
