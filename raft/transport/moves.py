"""Decides whether a Raft member that appears at a second address has moved or is a clone.

Each member talks to only one address of an ID. These rules keep a clone from taking the place of an
original that answers. ``core/placement.py`` keeps the log safe from any other clone.

Invariants
    A1  A member keeps its address while it answers there, unless the configuration has the other.
    A2  A member that the configuration has at another address takes no part while a peer refuses
        it. Another peer may have admitted it only because that one cannot reach the original.
    A3  A clone that ran beside its original has an outdated log. It is refused for as long as it
        keeps asking, also while the original is down.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from lictor.raft.membership import Configuration

from .dialer import Found
from .handshake import NOT_MOVED

CLONE_PROOF: Final = 1.0
"""Seconds that a member must be seen at two addresses before the second counts as a clone.

A restart can overlap with the old process for a moment.
"""
CLONE_MEMORY: Final = 60.0
"""Seconds without a connection attempt after which a clone counts as stopped."""

Probe = Callable[[int, str, str], Awaitable[Found]]
"""A function that checks whether a member is at an address; see :meth:`.dialer.Dialer.probe`."""


@dataclass(slots=True)
class _Rival:
    """A second address that used a member's ID while the member still answered at its known one."""

    since: float
    claimed_at: float
    is_clone: bool = False


class Moves:
    """Judges the address changes of peers, and tracks which peers refuse this member's address."""

    def __init__(
        self,
        own: Callable[[], int],
        configuration: Callable[[], Configuration],
        address_of: Callable[[int], str | None],
        probe: Probe,
        now: Callable[[], float],
    ) -> None:
        self._now = now
        self._own = own
        self._configuration = configuration
        self._address_of = address_of
        self._probe = probe
        self._rivals: dict[tuple[int, str], _Rival] = {}
        self._former: dict[int, str] = {}
        """The address that each member has moved from, where a clone's original may return."""
        self.refused_by: set[int] = set()
        """The peers that know this member at another address, and refuse its present address."""

    def is_shut_out(self, address: str) -> bool:
        """Whether this member must stay out of Raft, because a peer refuses its ``address``."""
        configuration = self._configuration()
        is_refused = not self.refused_by.isdisjoint(configuration.members)
        return is_refused and configuration.address(self._own()) != address  # A2

    async def refusal(self, member: int, claimed: str) -> str:
        """The reason to refuse ``member`` at the new address ``claimed``; empty to accept it."""
        configuration, held = self._configuration(), self._address_of(member)
        if not held or claimed in (held, configuration.address(member)):
            return ""
        if self._is_clone(member, claimed):  # A3
            return f"{NOT_MOVED}: this server is a copy of the one at {held}; stop it"
        if await self._probe(member, held, claimed) is Found.MEMBER:  # A1
            self._note_rival(member, claimed)
            return f"{NOT_MOVED}: it also runs at {held}; stop the server that is the copy"
        self._former[member] = held
        return ""

    def _is_clone(self, member: int, claimed: str) -> bool:
        now = self._now()
        self._rivals = {
            key: it for key, it in self._rivals.items() if now - it.claimed_at < CLONE_MEMORY
        }
        if rival := self._rivals.get((member, claimed)):
            rival.claimed_at = now
        return rival is not None and rival.is_clone

    def _note_rival(self, member: int, claimed: str) -> None:
        if claimed != self._former.get(member):
            now = self._now()
            rival = self._rivals.setdefault((member, claimed), _Rival(now, now))
            rival.is_clone = now - rival.since >= CLONE_PROOF
