"""Warns if Lictor's files or its Python change under a running agent.

Each warning becomes a condition, so that ``lictor doctor`` reports it.
"""

from __future__ import annotations

import sys
from os.path import realpath
from pathlib import Path
from typing import Final

import structlog

import lictor
from lictor.runtime.conditions import PENDING_RESTART, Conditions
from lictor.runtime.interfaces import Clock

INTERVAL: Final = 60.0
LINK_INTERVAL: Final = 5.0
"""Seconds."""

LINKS: Final = (Path("/usr/bin/lictor"), Path("/usr/local/bin/lictor"))
"""An upgrade points these at the new version."""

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


async def watch_links(clock: Clock, conditions: Conditions) -> None:
    """Notice an upgrade that leaves this version's files in place, until cancelled."""
    links, was_pending = _own_links(), False
    while links:
        await clock.sleep(LINK_INTERVAL)
        is_pending = any(map(Path.exists, links - _own_links()))
        if not is_pending:
            conditions.end(PENDING_RESTART)
        elif not was_pending:
            conditions.note(PENDING_RESTART, {}, is_error=False)  # at any log level
            log.warning(PENDING_RESTART)
        was_pending = is_pending


def _own_links() -> set[Path]:
    """Those that lead to this virtual environment, or to the archive around this Python."""
    prefix = Path(realpath(sys.prefix))
    own = (prefix / "bin/lictor", prefix.parent / "bin/lictor")
    return {link for link in LINKS if Path(realpath(link)) in own}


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
