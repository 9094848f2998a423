"""Watches the addresses that a running agent has bound or advertised."""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import TYPE_CHECKING, Final

import structlog

from lictor.registry.config.templates import Interfaces
from lictor.registry.errors import InvalidConfig
from lictor.runtime.interfaces import Clock

if TYPE_CHECKING:
    from .hosts.address_finder import AddressFinder

INTERVAL: Final = 5.0
"""Seconds."""
MAX_AGE: Final = 1.0
"""Seconds for which a list of the interfaces is reused: the ready route needs no token."""

log = structlog.get_logger("agent")


class OwnAddresses:
    """Finds the ``used`` addresses that are gone; none that the host never had, as with NAT."""

    def __init__(self, used: Collection[str], interfaces: Interfaces, clock: Clock) -> None:
        self._used = used
        self._interfaces = interfaces
        self._clock = clock
        self._seen: set[str] = set()
        self._gone: set[str] = set()
        self._listed_at = -inf

    def gone(self) -> set[str]:
        """The addresses that the host has lost, as of at most :data:`MAX_AGE` ago."""
        if (now := self._clock.now()) - self._listed_at >= MAX_AGE:
            self._listed_at = now
            try:
                present = {each.address for each in self._interfaces()}
            except OSError as error:
                log.debug("interfaces not listed", error=str(error))
            else:
                self._seen |= present.intersection(self._used)
                self._gone = self._seen - present
        return self._gone

    async def watch(self) -> None:
        """Log each address that is gone, until cancelled."""
        while True:
            for address in sorted(self.gone()):
                log.error(
                    "this agent's address is gone",
                    reason=f"no interface has {address}",
                    fix="restore the address, or correct any setting that names it and restart",
                )
            await self._clock.sleep(INTERVAL)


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
