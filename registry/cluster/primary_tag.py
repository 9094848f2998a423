"""The gossip tag by which servers tell client agents and other datacenters of a promotion."""

from __future__ import annotations

from collections.abc import Callable

import structlog

from lictor.registry.backend.primary_view import PrimaryView
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.registry.model.promotion import advertised_rank
from lictor.registry.model.server_tags import PRIMARY

log = structlog.get_logger("cluster")


class PrimaryTag:
    """A server advertises the tag, and a client agent reads it. Without a promotion none has it."""

    def __init__(self, view: PrimaryView, lan: Pool, wan: Pool | None) -> None:
        self._view = view
        self._lan = lan
        self._pools = [lan] if wan is None else [lan, wan]

    def start(self) -> None:
        """Keep this server's tag current. The pools must be running."""
        self._view.listeners.append(self._advertise)
        self._advertise()

    def close(self) -> None:
        """Stop advertising."""
        self._pools = []

    def learn(self, is_foreign: Callable[[Member], object]) -> None:
        """Take the latest promotion that a server of this cluster advertises."""
        ranks = (
            advertised_rank(member.tags)
            for member in self._lan.members()
            if PRIMARY in member.tags
            if member.status is not MemberStatus.LEFT and not is_foreign(member)
        )
        self._view.update(max(filter(None, ranks), default=None))

    def _advertise(self) -> None:
        for pool in self._pools if self._view.epoch else ():
            try:
                pool.set_tags({**pool.tags, PRIMARY: f"{self._view.epoch}:{self._view.name}"})
            except MembershipError as error:  # this runs while the log is applied
                log.error("promotion not advertised", error=str(error))  # noqa: TRY400
