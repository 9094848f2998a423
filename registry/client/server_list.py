"""The order in which a client agent tries the servers: random, with failover and rebalancing.

Source: the behaviour of Consul's clients: a shuffled list, rotated at failures, shuffled again
every few minutes, more rarely the more clients share few servers.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random
from typing import Final

REBALANCE_INTERVAL: Final = 120.0
"""Minimum seconds between two rebalances; up to half as much is added as jitter."""

NEW_CONNECTIONS: Final = 64.0
"""Target for new connections per second and server that rebalancing causes."""


class ServerList:
    """The servers' addresses in the order in which they are tried."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._order: list[str] = []

    def order(self, known: Iterable[str]) -> list[str]:
        """The ``known`` addresses in order; a new one is inserted anywhere but first."""
        alive = set(known)
        retained = [address for address in self._order if address in alive]
        for address in sorted(alive.difference(retained)):
            retained.insert(self._rng.randint(1, len(retained)) if retained else 0, address)
        if not self._order:
            self._rng.shuffle(retained)
        self._order = retained
        return list(retained)

    def failed(self, address: str) -> None:
        """Try ``address`` last from now on."""
        if address in self._order:
            self._order.remove(address)
            self._order.append(address)

    def shuffle(self) -> None:
        """Put a random server first."""
        self._rng.shuffle(self._order)

    def stay(self, *, agents: int, servers: int) -> float:
        """Seconds until the next rebalance in a cluster of this size."""
        spread = agents / (NEW_CONNECTIONS * max(1, servers))
        min_interval = max(REBALANCE_INTERVAL, spread)
        return min_interval + self._rng.uniform(0, min_interval / 2)
