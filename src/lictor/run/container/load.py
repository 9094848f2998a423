"""Decides how many of the proxy's workers take new connections.

A further worker has a price: it wakes for each new connection, and cannot resume the TLS sessions
of the others. So it takes connections only while the load needs it, and a core has time for it.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

BUSY_SHARE: Final = 0.75
"""The share of a core from which a worker counts as busy."""
CALM_SHARE: Final = 0.5
"""A worker stands by once the others would each need less than this share of a core."""
MIN_IDLE_CORES: Final = 0.25


def workers_for(current: int, *, used_cores: float, idle_cores: float) -> int:
    """The number of workers for the next interval, after ``current`` have used ``used_cores``."""
    if used_cores > BUSY_SHARE * current and idle_cores >= MIN_IDLE_CORES:
        return current + 1
    if used_cores < CALM_SHARE * (current - 1):
        return current - 1
    return current


def idle_time() -> float:
    """The seconds for which this process's cores have been idle, or ran work of low priority."""
    own_cores = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    ticks = 0
    for name, *counts in map(str.split, Path("/proc/stat").read_text().splitlines()):
        if name in own_cores:
            _, nice, _, idle, waiting_for_disk = map(int, counts[:5])
            ticks += nice + idle + waiting_for_disk
    return ticks / os.sysconf("SC_CLK_TCK")
