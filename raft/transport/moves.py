"""Decides which address is a member's when it has two: it has moved, or one is a clone.

Two processes with one ID would vote twice, so each member talks to only one address of an ID.

Invariants
    A1  A member keeps its address while it answers there, unless the configuration has the other.
    A2  It also keeps it while it may be in a quorum on the other side of a partition.
    A3  A member that the configuration has at another address takes no part while a peer refuses
        it. Another peer may have admitted it only because that one cannot reach the original.
    A4  A clone that ran beside its original has an outdated log. It is refused for as long as it
        keeps asking, also while the original is down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from lictor.raft.membership import Configuration

from .handshake import NOT_MOVED

CLONE_PROOF: Final = 1.0
"""Seconds for which two addresses must both be in use. A restart can overlap for a moment."""
CLONE_MEMORY: Final = 60.0
"""Seconds without a claim after which a clone counts as stopped."""

Probe = Callable[[int, str, str], Awaitable[bool]]
"""Whether a member answers at the first address, and does not advertise the second."""


@dataclass(slots=True)
class _Rival:
    """An address that claimed a member while that member answered at its own."""

    since: float
    claimed_at: float
    is_clone: bool = False


class Moves:
    """What one member knows of the addresses of its peers, and they of its own."""

    def __init__(
        self,
        configuration: Callable[[], Configuration],
        address_of: Callable[[int], str | None],
        probe: Probe,
        now: Callable[[], float],
    ) -> None:
        self._now = now
        self._configuration = configuration
        self._address_of = address_of
        self._probe = probe
        self._in_contact: set[int] = set()
        """Peers that have had a stream, and have given no sign since that their process ended."""
        self._claimants: set[int] = set()
        """Those of them that have claimed another address."""
        self._rivals: dict[tuple[int, str], _Rival] = {}
        self._former: dict[int, str] = {}
        """The address that each member has moved from. An original may return there."""
        self.refused_by: set[int] = set()
        """Peers that have this member at another address, and have refused this one."""

    def connected(self, peer: int) -> None:
        """Record a stream with ``peer`` at its address."""
        if peer in self._configuration().members:
            self._in_contact.add(peer)
        self._claimants.discard(peer)

    def ended(self, peer: int) -> None:
        """Record that the host of ``peer`` has closed or refused a stream."""
        self._in_contact.discard(peer)

    def is_shut_out(self, own: int, address: str) -> bool:
        """Whether this member, which is at ``address``, must take no part (A3)."""
        configuration = self._configuration()
        is_refused = not self.refused_by.isdisjoint(configuration.members)
        return is_refused and configuration.address(own) != address

    async def refusal(self, member: int, claimed: str) -> str:
        """Why ``member`` does not move to the address ``claimed``; empty if it does."""
        configuration, held = self._configuration(), self._address_of(member)
        if not held or claimed in (held, configuration.address(member)):
            return ""
        if self._is_clone(member, claimed):  # A4
            return f"{NOT_MOVED}: this server is a copy of the one at {held}; stop it"
        voters = configuration.all_voters
        others = []
        if member in self._in_contact and member in voters:
            self._claimants.add(member)
            others = [each for each in voters if each != member and each in self._in_contact]
        is_held, *answers = await asyncio.gather(
            self._probe(member, held, claimed),
            *(self._probe(each, self._address_of(each) or "", "") for each in others),
        )
        if is_held:  # A1
            self._claimants.discard(member)
            self._note_rival(member, claimed)
            return f"{NOT_MOVED}: it also runs at {held}; stop the server that is the copy"
        silent = {each for each, answer in zip(others, answers, strict=True) if not answer}
        beyond = ((silent - self._claimants) | {member}) & self._in_contact
        if member in beyond and len(beyond) > 1 and 2 * len(beyond) > len(voters):  # A2
            return (
                f"{NOT_MOVED}: it may still run at {held}, in a quorum that is cut off; if those "
                "servers are down, start another of them, or restart the server that refuses"
            )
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
