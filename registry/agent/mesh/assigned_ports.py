"""The ports that the agent has chosen for sidecars and exposed checks. They outlast a restart."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Final

import structlog

from lictor.registry.backend.interface import Registry
from lictor.registry.errors import Gone, InvalidRequest, NoLeader, RegistryError
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import NodeServices
from lictor.registry.model.questions.wrappers import At
from lictor.registry.rpc.timeouts import within
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("agent")

CATALOG_TIMEOUT: Final = 10.0
RETRY_INTERVAL: Final = 0.1
LOOK_BACK: Final = tuple(1.5**step for step in range(32))
"""Seconds into the history, up to three days: a client agent leaves the catalog when it stops."""


class AssignedPorts:
    """Ports by the id of their owner. ``save`` is called with all of them after a change."""

    def __init__(self) -> None:
        self.by_id: Mapping[str, int] = {}
        self.save: Callable[[Mapping[str, int]], None] = lambda _: None

    def assign(self, id_: str, port: int) -> None:
        """Record that ``port`` belongs to ``id_``."""
        self._replace({**self.by_id, id_: port})

    def retain(self, is_kept: Callable[[str], object]) -> None:
        """Release the ports of all other owners."""
        self._replace({id_: port for id_, port in self.by_id.items() if is_kept(id_)})

    def _replace(self, ports: Mapping[str, int]) -> None:
        if ports != self.by_id:
            self.by_id = ports
            self.save(ports)


async def _ports(
    registry: Registry, clock: Clock, question: Question, ids: Collection[str]
) -> dict[str, int]:
    while True:
        try:
            found = (await registry.read(question)).value
        except NoLeader:  # the agent has only just started
            await clock.sleep(RETRY_INTERVAL)
        except InvalidRequest:  # that time is still to come for the leader
            return {}
        else:
            services = (found and found.services) or {}
            return {id_: each.port for id_, each in services.items() if id_ in ids}


async def catalog_ports(
    registry: Registry, clock: Clock, node: str, ids: Collection[str]
) -> dict[str, int]:
    """The last ports of the instances ``ids``, for a data directory that has not stored any."""

    async def search() -> dict[str, int]:
        present = NodeServices(node)
        past = [At(present, 0, int((clock.wall() - seconds) * 1e9)) for seconds in LOOK_BACK]
        for question in (present, *past):
            if found := await _ports(registry, clock, question, ids):
                return found
        return {}

    try:
        return await within(clock, CATALOG_TIMEOUT, search(), peer="the catalog")
    except Gone:  # the history does not have them either
        return {}
    except RegistryError as error:
        log.warning("earlier sidecar ports are unknown; assigning them anew", error=str(error))
        return {}
