"""Which leaf certificate to use, and when to have the next one signed. Pure.

The holder's clock and the signer's can both be wrong, and either can be corrected at any time.
``now`` is monotonic time; ``wall`` and the validity periods are seconds since the Unix epoch.

Invariants
    I1  A leaf that works is only replaced by a valid one.
    I2  A signing is never due again at once, whatever the signer returned.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from math import inf
from random import Random
from typing import Final

from lictor.registry.model.responses import IssuedLeaf

RENEW_FROM, RENEW_UNTIL = 0.6, 0.9
"""Fractions of a leaf's lifetime. Source: Consul's agent cache."""

SKEW_RETRY: Final = 5.0
"""Maximum seconds between two signings while the CA returns leaves that are not valid here."""


@dataclass(frozen=True, slots=True)
class HeldLeaf[T]:
    """A signed leaf, in the form that its holder needs."""

    value: T
    root: str
    not_before: float
    not_after: float
    renew_at: float

    def is_valid(self, wall: float) -> bool:
        """Whether ``wall`` is within the validity period."""
        return self.not_before <= wall < self.not_after


class Renewal[T]:
    """One identity's leaf, and a successor that is not valid yet."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.current: HeldLeaf[T] | None = None
        self.successor: HeldLeaf[T] | None = None
        """Kept because a clock that is always behind sees every new leaf begin in the future."""
        self._is_rejected = False
        self._renew_by = inf
        self._retry_at = -inf

    def works(self, wall: float) -> bool:
        """Whether there is a leaf that peers accept, as far as is known."""
        return self.current is not None and self.current.is_valid(wall) and not self._is_rejected

    def accept(self, value: T, issued: IssuedLeaf, *, now: float, wall: float) -> bool:
        """Take the result of a signing; return whether it is valid now."""
        part = RENEW_FROM + (RENEW_UNTIL - RENEW_FROM) * self._rng.random()
        renew_at = issued.not_before + (issued.not_after - issued.not_before) * part
        if renew_at <= wall:  # I2: the signer's clock is behind
            renew_at = wall + max((issued.not_after - wall) / 2, 1.0)
        start = datetime.fromisoformat(issued.valid_after).timestamp()
        new = HeldLeaf(value, issued.root_id, start, issued.not_after, renew_at)
        is_valid = new.is_valid(wall)
        self._retry_at = -inf if is_valid else now + skew_pause(self._rng)
        if is_valid or not self._outranks(new, wall):
            self._use(new)
        elif wall < new.not_before:
            known = self.successor
            if known is None or known.root != new.root or new.not_before < known.not_before:
                self.successor = new
        return is_valid

    def _outranks(self, invalid: HeldLeaf[T], wall: float) -> bool:
        """Whether the current leaf works (I1), or will before ``invalid`` does."""
        held = self.current
        if held is None or self._is_rejected:
            return False
        return held.is_valid(wall) or wall < held.not_before <= invalid.not_before

    def _use(self, leaf: HeldLeaf[T]) -> None:
        self.current, self.successor = leaf, None
        self._is_rejected, self._renew_by = False, inf

    def advance(self, wall: float) -> None:
        """Use the successor if it has become valid."""
        if self.successor is not None and wall >= self.successor.not_before:
            successor, self.successor = self.successor, None
            if successor.is_valid(wall):
                self._use(successor)

    def renew_by(self, instant: float, *, is_rejected: bool = False) -> None:
        """Have a leaf signed by ``instant``. ``is_rejected``: peers refuse the current one."""
        self._renew_by = min(self._renew_by, instant)
        self._is_rejected |= is_rejected

    def postpone(self, instant: float) -> None:
        """Have nothing signed before ``instant``, after a failure."""
        self._retry_at = instant

    def until_due(self, *, now: float, wall: float) -> float:
        """Seconds until a leaf is to be signed; at most 0 if that is now."""
        held, successor = self.current, self.successor
        if held is None or not held.is_valid(wall):
            left = 0.0
        elif successor is not None and successor.not_before <= held.not_after:
            left = self._renew_by - now if self._is_rejected else inf
        else:
            left = min(held.renew_at - wall, self._renew_by - now)
        return max(left, self._retry_at - now)

    def until_successor(self, wall: float) -> float:
        """Seconds until :meth:`advance` has work."""
        return inf if self.successor is None else self.successor.not_before - wall


def skew_pause(rng: Random) -> float:
    """Seconds to wait after a signing whose leaf was not valid."""
    return SKEW_RETRY * (1 + rng.random()) / 2
