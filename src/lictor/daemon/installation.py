"""Warns if Lictor's files or its Python change under a running agent.

The warning repeats, so that ``lictor doctor`` reports it.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

import structlog

import lictor
from lictor.runtime.interfaces import Clock

INTERVAL: Final = 60.0
"""Seconds."""

log = structlog.get_logger("agent")


async def watch_installation(clock: Clock) -> None:
    """Compare the installation with that of the start, until cancelled."""
    python, installed_at = _python(), _installed_at()
    while True:
        await clock.sleep(INTERVAL)
        if _python() != python:
            log.warning(
                "this agent's Python was replaced, so its next start may fail",
                fix="install Lictor into a new virtual environment, and then restart the agent",
            )
        elif _installed_at() != installed_at:
            log.warning(
                "this agent's files were replaced, so it may fail to load a module",
                fix="restart the agent and its proxies",
            )


def _python() -> Path | None:
    """The interpreter behind a virtual environment's link. A patch release keeps this path."""
    try:
        return Path(sys.executable).resolve(strict=True)
    except OSError:
        return None


def _installed_at() -> int | None:
    try:
        return Path(lictor.__file__).stat().st_mtime_ns
    except OSError:
        return None
