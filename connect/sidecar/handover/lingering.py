"""Drains the replaced processes of a unit that stops.

systemd signals only the main process, and kills the others as soon as that has exited.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Set
from contextlib import suppress
from pathlib import Path
from typing import Final

from lictor.runtime.interfaces import Clock

from . import rendezvous

SIGNAL_DELAY: Final = 1.0
"""Seconds for a process that was signalled too to stop listening: a second signal would kill it."""
EXIT_TIME: Final = 5.0
POLL_INTERVAL: Final = 0.05


async def drain(clock: Clock, prefix: str, pids: Set[int], drain_timeout: float) -> None:
    """Stop those of ``pids`` that still belong to the proxy ``prefix``, and wait for them."""
    if lingering := pids and _listening(prefix) & pids:
        await clock.sleep(SIGNAL_DELAY)
        for pid in _listening(prefix) & lingering:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
    until = clock.now() + drain_timeout + EXIT_TIME
    while any(map(_is_running, lingering)) and clock.now() < until:
        await clock.sleep(POLL_INTERVAL)


def _listening(prefix: str) -> set[int]:
    found = set()
    for connected in filter(None, map(rendezvous.connect, rendezvous.names(prefix))):
        with connected:
            if pid := rendezvous.trusted_pid(connected):
                found.add(pid)
    return found


def _is_running(pid: int) -> bool:
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())  # a zombie has none
    except OSError:
        return False
