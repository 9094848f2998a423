"""Logs an error while the host lacks an address that its agent has bound or advertised."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import structlog

from lictor.registry.config.templates import Interfaces
from lictor.runtime.interfaces import Clock

INTERVAL: Final = 5.0
"""Seconds."""

log = structlog.get_logger("agent")


async def watch_addresses(used: Collection[str], interfaces: Interfaces, clock: Clock) -> None:
    """Run until cancelled. An address that the host never had, as behind NAT, is not missed."""
    seen: set[str] = set()
    while True:
        try:
            present = {each.address for each in interfaces()}
        except OSError as error:
            log.debug("interfaces not listed", error=str(error))
        else:
            seen |= present.intersection(used)
            for address in sorted(seen - present):
                log.error(
                    "this agent's address is gone",
                    reason=f"no interface has {address}",
                    fix="restore the address, or correct any setting that names it and restart",
                )
        await clock.sleep(INTERVAL)
