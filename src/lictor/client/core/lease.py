"""The client-side lease on a session's TTL: how long a lock may be relied on. Pure.

Let S be the time at which the last confirmed renewal was *sent*. Only the leader confirms one,
after S, so the session existed after S and its TTL restarted after S. A new leader restarts it
again, which only adds time.

    S + 15    TTL                   the holder gives up and sends SIGTERM
    S + 15.5  + watchdog_delay      the watchdog does, if the holder is stopped
    S + 20.5  + grace               SIGKILL at the latest (``Timing.ended_by``)
    S + 22    lock_delay            the earliest acquisition after the session was destroyed
                                    or its node deregistered
    S + 30    2 * TTL               the earliest expiry at the leader; the lock delay follows

The session depends on no health check. ``serfHealth`` would end it a few seconds after its agent
freezes, and leave everything to the lock delay, which depends on the servers' wall clocks and
which other clients of a semaphore ignore.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Timing(NamedTuple):
    """The durations of a lock, in seconds."""

    ttl: float = 15.0
    renew_after: float = 3.0
    """Early enough that a lock survives an outage of ``ttl - renew_after - retry``."""
    retry: float = 0.5
    """The time between renewal attempts; an attempt does not wait for the previous one."""
    watchdog_delay: float = 0.5
    grace: float = 5.0
    lock_delay: float = 22.0

    @property
    def ended_by(self) -> float:
        """How long after S the child gets SIGKILL at the latest."""
        return self.ttl + self.watchdog_delay + self.grace


TIMING: Final = Timing()


class Lease:
    """A client's view of its session's TTL. ``sent`` is when it requested the session."""

    def __init__(self, timing: Timing, *, sent: float) -> None:
        self._timing = timing
        self._confirmed = sent
        self._in_use = False
        self.revoked = False
        """Whether the servers reported that the session is gone."""

    @property
    def expires(self) -> float:
        """The instant from which nothing may rely on the session."""
        return self._confirmed + self._timing.ttl

    def confirm(self, *, sent: float, now: float) -> None:
        """The renewal sent at ``sent`` was confirmed. It does not revive a lease lost in use."""
        if not self.is_over(now):
            self._confirmed = max(self._confirmed, sent)

    def is_over(self, now: float) -> bool:
        """Whether no renewal can help any more."""
        return self.revoked or (self._in_use and self.is_lost(now))

    def is_due(self, now: float) -> bool:
        """Whether a renewal should be sent."""
        return now >= self._confirmed + self._timing.renew_after

    def begin_use(self, now: float) -> bool:
        """Start using the lease, unless over half of it is spent; return whether it is in use."""
        self._in_use = not self.is_lost(now + self._timing.ttl / 2)
        return self._in_use

    def is_lost(self, now: float) -> bool:
        """Whether the session may be gone."""
        return self.revoked or now >= self.expires
