"""Slow and lossy links: when the packets of a host leave, and what loss costs a TCP stream."""

from __future__ import annotations

from math import inf, sqrt
from random import Random

SEGMENT = 1448
"""Bytes of a stream in one packet."""
QUEUE_DELAY = 0.05
"""Seconds of an uplink's queue that one busy stream fills."""
MIN_RTO = 0.2
"""What a retransmission timeout adds to the round trip. Source: Linux, ``TCP_RTO_MIN``."""
MAX_RETRANSMISSIONS = 8


class Uplink:
    """The queue through which a host sends to all others."""

    def __init__(self, rng: Random, *, rate: float, loss: float) -> None:
        self._rng = rng
        self.rate = rate
        """Bytes per second."""
        self.loss = loss
        """The fraction of packets that is lost."""
        self._free_at = 0.0

    def enqueue(self, size: int, *, now: float) -> float:
        """Queue a packet; return the seconds until it has left."""
        self._free_at = max(self._free_at, now) + size / self.rate
        return self._free_at - now

    def loses(self) -> bool:
        """Whether the next packet is lost."""
        return self._rng.random() < self.loss

    def window(self, round_trip: float) -> float:
        """Bytes that a stream has in flight; with loss, by the formula of Mathis et al."""
        congestion = SEGMENT * sqrt(1.5 / self.loss) if self.loss else inf
        return min(congestion, self.rate * (round_trip + QUEUE_DELAY))

    def stall(self, round_trip: float, *, is_last: bool) -> float:
        """Seconds that retransmissions add to a segment, and so to all behind it.

        Later segments reveal a loss within a round trip. Otherwise the sender's timer must.
        """
        stall, timeout = 0.0, round_trip + MIN_RTO
        for attempt in range(MAX_RETRANSMISSIONS):
            if not self.loses():
                break
            if attempt or is_last:
                stall, timeout = stall + timeout, 2 * timeout
            else:
                stall = round_trip
        return stall
