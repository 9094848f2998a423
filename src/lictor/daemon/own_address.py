"""Watches the addresses that a running agent has bound or advertised."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

import structlog

from lictor.registry.config.templates import Interfaces
from lictor.registry.errors import InvalidConfig
from lictor.runtime.interfaces import Clock

if TYPE_CHECKING:
    from .hosts.address_finder import AddressFinder

INTERVAL: Final = 5.0
"""Seconds."""

log = structlog.get_logger("agent")


async def watch_addresses(used: Collection[str], interfaces: Interfaces, clock: Clock) -> None:
    """Log each address that is gone, until cancelled; none that the host never had, as with NAT."""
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


async def await_new_address(bound: str, finder: AddressFinder, clock: Clock) -> None:
    """Return once an agent that has chosen ``bound`` has a better address to start at."""
    await finder.remember(bound)
    since, address = None, ""
    while not address:
        await clock.sleep(INTERVAL)
        try:
            if finder.is_settled(bound):
                since = None
            elif since is None:  # a lease that is renewed may be gone for a moment
                since = clock.now()
            else:
                address = await finder.replacement(bound, clock.now() - since)
        except (OSError, InvalidConfig) as error:
            log.debug("address not checked", error=str(error))
    await finder.remember(address)
    log.warning("agent exits, to be started at another address", previous=bound, address=address)
