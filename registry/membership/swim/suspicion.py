"""The suspicion timeout, which shrinks as other members confirm the suspicion.

Source: Lifeguard (Dadgar, Phillips, Currey 2018), "LHA-Suspicion"; SWIM, section 4.2.
"""

from __future__ import annotations

from math import floor, log, log10
from typing import Final

TICKS: Final = 1000
"""Timeouts are whole milliseconds, as the other implementations have them."""


def shortest(mult: int, members: int, interval: float) -> float:
    """The minimum suspicion timeout in a pool of ``members``, in seconds."""
    return mult * floor(TICKS * max(1.0, log10(max(1, members))) * interval) / TICKS


def awaited_confirmations(mult: int, members: int) -> int:
    """Confirmations needed to reach the minimum timeout; 0 if the pool is too small for them."""
    expected = mult - 2
    return expected if members - 2 >= expected else 0


class Suspicion:
    """One suspicion of one incarnation of a member."""

    def __init__(
        self, accuser: str, *, awaited: int, min_timeout: float, max_timeout: float, now: float
    ) -> None:
        self._accusers = {accuser}
        self._awaited = max(0, awaited)
        self._min_timeout = min_timeout
        self._max_timeout = max_timeout
        self._since = now
        self.is_declared_dead = False
        """Whether another member has given up. That counts as all confirmations."""

    @property
    def confirmations(self) -> int:
        """Members that confirmed the suspicion, besides the first accuser."""
        return len(self._accusers) - 1

    @property
    def is_confirmed(self) -> bool:
        """Whether it has all the confirmations that it awaits."""
        return self.is_declared_dead or self.confirmations >= self._awaited

    @property
    def is_shared(self) -> bool:
        """Whether other members agree, so that the fault is unlikely to be the local link."""
        return self.is_confirmed and self.confirmations > 0

    def confirm(self, accuser: str) -> bool:
        """Record a confirmation; return whether it counted."""
        if self.is_confirmed or accuser in self._accusers:
            return False
        self._accusers.add(accuser)
        return True

    def deadline(self) -> float:
        """When the member is dead unless it refutes before."""
        if self.is_confirmed:
            return self._since + self._min_timeout
        share = log(self.confirmations + 1) / log(self._awaited + 1)
        timeout = (
            floor(TICKS * (self._max_timeout - share * (self._max_timeout - self._min_timeout)))
            / TICKS
        )
        return self._since + max(self._min_timeout, timeout)
