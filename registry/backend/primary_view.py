"""Which datacenter an agent takes for the primary."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from lictor.registry.membership.events import Event, MemberEvent, MemberStatus
from lictor.registry.model.promotion import advertised_rank


class PrimaryView:
    """The configured primary, until there is a promotion.

    A server learns of one from its state, and a client agent from its servers' gossip tags.
    """

    def __init__(self, configured: str) -> None:
        self.name = self._configured = configured
        self.epoch = 0
        self.listeners: list[Callable[[], None]] = []
        self.claims: dict[str, tuple[int, str]] = {}
        """By live WAN member, the promotion that it claims for its own datacenter. Unverified."""
        self.recheck = asyncio.Event()

    def update(self, rank: tuple[int, str] | None) -> None:
        """Take the primary of a promotion, or the configured one for ``None``."""
        rank = rank or (0, self._configured)
        if rank != (self.epoch, self.name):
            self.epoch, self.name = rank
            for listener in self.listeners:
                listener()

    def observe_wan(self, event: Event) -> None:
        """Handle an event of the WAN pool."""
        if not isinstance(event, MemberEvent):
            return
        member, rank = event.member, advertised_rank(event.member.tags)
        if rank and rank[1] == member.tags.get("dc") and member.status is MemberStatus.ALIVE:
            self.claims[member.name] = rank
            self.recheck.set()
        else:
            self.claims.pop(member.name, None)
