"""Keeps a running agent's tokens and certificates equal to its files."""

from __future__ import annotations

from math import inf
from typing import Final

import structlog

from lictor.runtime.credentials import POLL_INTERVAL
from lictor.runtime.interfaces import Clock

from .config_files import ConfigFiles
from .lifecycle import RunningAgent

log = structlog.get_logger("agent")

REST_FACTOR: Final = 50
"""Requests ask for a look at the files. None follows for this many times its duration."""


async def follow_credentials(agent: RunningAgent, files: ConfigFiles, clock: Clock) -> None:
    """Apply replaced tokens and TLS files, and nothing else of the files, until cancelled."""
    next_look = -inf

    def look() -> bool:
        changed = {} if agent.reloading.locked() else files.changed_tokens()
        if changed:
            agent.apply_tokens(changed)
        return bool(changed)

    def reread() -> None:
        nonlocal next_look
        if (began := clock.now()) >= next_look and not look():
            next_look = began + min(POLL_INTERVAL, (clock.now() - began) * REST_FACTOR)

    if agent.tokens is not None:
        agent.tokens.on_reread = reread
    while True:
        try:
            agent.port.security.poll(now=clock.now(), wall=clock.wall())
            if agent.tokens is not None:
                look()
        except Exception:  # one bad file must not end all later rotations
            log.exception("failed to follow the credential files")
        await clock.sleep(POLL_INTERVAL)
