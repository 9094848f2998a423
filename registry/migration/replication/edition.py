"""Notices a Consul that has begun to enforce records which no stream reads."""

from __future__ import annotations

from lictor.registry.errors import Refused
from lictor.registry.migration.context import Context
from lictor.registry.migration.start.preflight import edition_refusals
from lictor.registry.migration.start.survey import ConsulAgent

from .copies import Copy
from .stream import Urgent


class EditionSource:
    """Copies nothing. It is a stream of its own, so that revocations go on while it fails."""

    watched: tuple[str, ...] = ()
    interval = 5.0

    def __init__(self, context: Context) -> None:
        self._consul = context.consul

    async def read(self, _: Urgent) -> Copy:
        """Raises ``Refused`` for an edition or an experiment that the start would refuse."""
        agent = await self._consul.read_json("/v1/agent/self", ConsulAgent)
        for refusal in edition_refusals(agent):
            raise Refused(refusal)
        return Copy({})
