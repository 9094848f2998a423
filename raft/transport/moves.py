"""Decides which address is a member's when it has two: it has moved, or one is a clone.

Two processes with one ID would vote twice, so each member talks to only one address of an ID.

Invariants
    A1  A member keeps its address while it answers there, unless the configuration has the other.
    A2  A voter also keeps its address while it may be in a quorum on the other side of a partition.
        Each voter may be there unless it is known to have ended, or answers and does not hear the
        member. The exception is that all of those voters claim new addresses: the cluster moves.
    A3  A member that the configuration has at another address takes no part while a peer refuses
        it. Another peer may have admitted it only because that one cannot reach the original.
    A4  A clone that ran beside its original has an outdated log. It is refused for as long as it
        keeps asking, also while the original is down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from math import inf
from typing import Final

import structlog

from lictor.raft.membership import Configuration

from .dialer import Found, hearing
from .handshake import NOT_MOVED
from .interfaces import AddressDispute

log = structlog.get_logger("raft")

CLONE_PROOF: Final = 1.0
"""Seconds for which two addresses must both be in use. A restart can overlap for a moment."""
CLONE_MEMORY: Final = 60.0
"""Seconds without a claim after which a clone counts as stopped."""
END_MEMORY: Final = 60.0
"""Seconds for which a peer counts as ended. It may start again where this member cannot see it."""
CLAIM_MEMORY: Final = 5.0
"""Seconds for which a claim shows that the claimant is on this side. A claimant repeats it."""
REPORT_INTERVAL: Final = 60.0
"""Seconds between two log lines about A2."""

IN_DOUBT: Final = f"{NOT_MOVED}: it may still run in a quorum that is cut off"
"""The start of a refusal by A2."""
REMEDY: Final = (
    "restore the network, or start another server; if the silent servers are down, list all "
    "voters with their present addresses in raft/peers.json"
)

Probe = Callable[[int, str, str], Awaitable[Found]]
"""Looks for a member at an address; see :meth:`.dialer.Dialer.probe`."""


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
        self._ended_at: dict[int, float] = {}
        """When the host of each voter closed or refused a stream, if it has had none since."""
        self._claimed_at: dict[int, float] = {}
        """When each voter last claimed an address that it has not been given."""
        self._doubted_at = self._reported_at = -inf
        self._rivals: dict[tuple[int, str], _Rival] = {}
        self._former: dict[int, str] = {}
        """The address that each member has moved from. An original may return there."""
        self.refused_by: dict[int, str] = {}
        """The reason of each peer that has this member at another address, and refuses this one."""

    def connected(self, peer: int) -> None:
        """Record that ``peer`` runs at the address that it now has."""
        self._ended_at.pop(peer, None)
        self._claimed_at.pop(peer, None)

    def ended(self, peer: int) -> None:
        """Record that the host of ``peer`` has closed its last stream, or refused one."""
        if peer in self._configuration().all_voters:
            self._ended_at[peer] = self._now()

    def is_shut_out(self, address: str) -> bool:
        """Whether this member, which is at ``address``, must take no part (A3)."""
        configuration = self._configuration()
        is_refused = not self.refused_by.keys().isdisjoint(configuration.members)
        return is_refused and configuration.address(self._own()) != address

    def dispute(self, address: str) -> AddressDispute | None:
        """The refusal that this member, which is at ``address``, now meets or gives."""
        if self.is_shut_out(address):
            is_in_doubt = all(IN_DOUBT in reason for reason in self.refused_by.values())
            return AddressDispute.MAY_BE_CLONE if is_in_doubt else AddressDispute.IS_CLONE
        is_doubting = self._now() - self._doubted_at < CLAIM_MEMORY
        return AddressDispute.DOUBTS_PEER if is_doubting else None

    async def refusal(self, member: int, claimed: str) -> str:
        """Why ``member`` does not move to the address ``claimed``; empty if it does."""
        configuration, held = self._configuration(), self._address_of(member)
        if not held or claimed in (held, configuration.address(member)):
            return ""
        if self._is_clone(member, claimed):  # A4
            return f"{NOT_MOVED}: this server is a copy of the one at {held}; stop it"
        voters = configuration.all_voters
        others = []
        if member in voters and not self._has_ended(member):
            self._claimed_at[member] = self._now()
            others = [each for each in voters if each not in (member, self._own())]
        at_held, *found = await asyncio.gather(
            self._probe(member, held, claimed),
            *(self._probe(it, self._address_of(it) or "", hearing(member, held)) for it in others),
        )
        if at_held is Found.MEMBER:  # A1
            self.connected(member)
            self._note_rival(member, claimed)
            return f"{NOT_MOVED}: it also runs at {held}; stop the server that is the copy"
        if at_held is not Found.GONE and not self._has_ended(member):
            beyond = [it for it, at in zip(others, found, strict=True) if self._is_beyond(it, at)]
            is_quorum = 2 * (len(beyond) + 1) > len(voters)
            if is_quorum and not all(map(self._is_claimant, beyond)):  # A2
                self._report_doubt(member, held, claimed)
                return f"{IN_DOUBT}, at {held}; {REMEDY}"
        self._former[member] = held
        return ""

    def _has_ended(self, peer: int) -> bool:
        return self._now() - self._ended_at.get(peer, -inf) < END_MEMORY

    def _is_claimant(self, peer: int) -> bool:
        return self._now() - self._claimed_at.get(peer, -inf) < CLAIM_MEMORY

    def _is_beyond(self, peer: int, found: Found) -> bool:
        """Whether ``peer`` may give its vote to the original of the member that claims to move."""
        return found is Found.WITNESS or (found is Found.NOTHING and not self._has_ended(peer))

    def _report_doubt(self, member: int, held: str, claimed: str) -> None:
        now = self._doubted_at = self._now()
        if now - self._reported_at >= REPORT_INTERVAL:
            self._reported_at = now
            log.warning(
                "new address of a server refused",
                member=f"{member:x}",
                previous=held,
                address=claimed,
                reason="it may be a copy whose original is in a quorum that is cut off",
                fix=REMEDY,
            )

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
