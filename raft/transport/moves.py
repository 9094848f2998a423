"""Decides whether a Raft member that appears at a second address has moved or is a clone.

Each member talks to only one address of an ID. These rules keep a clone from taking the place of an
original that answers. ``core/placement.py`` keeps the log safe from any other clone.

Invariants
    A1  A member keeps its address while it answers there, unless the configuration has the other.
    A2  A member that the configuration has at another address takes no part while a peer refuses
        it. Another peer may have admitted it only because that one cannot reach the original.
    A3  A clone that ran beside its original has an outdated log. It takes no part, also while the
        original pauses or reboots. Only the clone remembers that: to its peers, the next process at
        that address would look the same, and that one may have the true data.
    A4  A process whose own configuration has had it at its address is never taken for a clone. It
        may be an original whose place a clone has taken, so it keeps asking.
    A5  Some originals still look like clones. So A3 ends when the other has been gone for long.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from lictor.raft.membership import Configuration

from .dialer import Found
from .handshake import NOT_MOVED

log = structlog.get_logger("raft")

CLONE_PROOF: Final = 1.0
"""Seconds that a member must be seen at two addresses before the second counts as a clone.

A restart can overlap with the old process for a moment.
"""
ORIGINAL_GRACE: Final = 300.0
"""Seconds without an answer of its original after which a clone asks to be admitted again."""

IS_CLONE: Final = f"{NOT_MOVED}: the server at this address is a copy"
"""What a clone tells the peers that connect to it."""

Probe = Callable[[int, str, str], Awaitable[Found]]
"""A function that checks whether a member is at an address; see :meth:`.dialer.Dialer.probe`."""


def _also_runs_at(address: str) -> str:
    return f"{NOT_MOVED}: it also runs at {address}; stop the server that is the copy"


class Moves:
    """Judges the address changes of peers, and tracks which peers refuse this member's address."""

    def __init__(
        self,
        own: Callable[[], int],
        address: str,
        configuration: Callable[[], Configuration],
        address_of: Callable[[int], str | None],
        probe: Probe,
        now: Callable[[], float],
    ) -> None:
        self._now = now
        self._own = own
        self._address = address
        self._had_place = False
        """Whether the configuration has had this member at its address, since this start (A4)."""
        self._original_answered_at = 0.0
        self._configuration = configuration
        self._address_of = address_of
        self._probe = probe
        self._beside_original_since: float | None = None
        """When a peer first found this member at its configured address too."""
        self.is_clone = False
        """Whether this process has run beside its original (A3)."""
        self.refused_by: set[int] = set()
        """The peers that know this member at another address, and refuse its present address."""

    def is_shut_out(self) -> bool:
        """Whether this member must stay out of Raft, because a peer refuses its address."""
        configuration = self._configuration()
        is_refused = not self.refused_by.isdisjoint(configuration.members)
        is_elsewhere = configuration.address(self._own()) != self._address
        return self.is_clone or (is_refused and is_elsewhere)  # A2

    def note_configuration(self) -> None:
        """Remember if the configuration has this member at its address now (A4)."""
        self._had_place |= self._configuration().address(self._own()) == self._address

    async def stays_out(self) -> bool:
        """Whether this member is a clone whose original has answered lately (A5)."""
        if not self.is_clone:
            return False
        original = self._configuration().address(self._own()) or ""
        if await self._probe(self._own(), original, self._address) is Found.MEMBER:
            self._original_answered_at = self._now()
        elif self._now() - self._original_answered_at >= ORIGINAL_GRACE:
            self.is_clone, self._beside_original_since = False, None
            log.warning("the other server with this node ID is gone", address=original)
        return self.is_clone

    def note_refusal(self, peer: int, reason: str) -> None:
        """Record that the handshake with ``peer`` failed over an address, for ``reason``."""
        if reason.endswith(IS_CLONE):
            return  # this is about the peer
        self.refused_by.add(peer)
        self.note_configuration()
        configured = self._configuration().address(self._own()) or ""
        if self.is_clone or self._had_place or not reason.endswith(_also_runs_at(configured)):
            return
        if self._beside_original_since is None:
            self._beside_original_since = self._now()
        if self._now() - self._beside_original_since >= CLONE_PROOF:
            self.is_clone, self._original_answered_at = True, self._now()
            log.error("this server is a copy, and stays out of raft", original=configured)

    def note_welcome(self, peer: int) -> None:
        """Record that ``peer`` has accepted this member's address."""
        self.note_configuration()
        if not self.is_clone:
            self.refused_by.discard(peer)
        if not self.refused_by:
            self._beside_original_since = None

    async def refusal(self, member: int, claimed: str) -> str:
        """The reason to refuse ``member`` at the new address ``claimed``; empty to accept it."""
        configuration, held = self._configuration(), self._address_of(member)
        if not held or claimed in (held, configuration.address(member)):
            return ""
        is_running = await self._probe(member, held, claimed) is Found.MEMBER  # A1
        return _also_runs_at(held) if is_running else ""
