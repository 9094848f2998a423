"""Publishes the faults that do not affect an instance's health, in the notes of its check."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.client.core.registration import KeptRegistration
from lictor.client.errors import AgentError
from lictor.connect.records import KEYS_REFUSED_NOTE, LOOPBACK_NOTE
from lictor.runtime.interfaces import Clock

from .agent import AgentLink
from .inbound.listeners import Listeners
from .instance import Instance
from .registration import register_again
from .sockets import is_loopback, listening_hosts

INTERVAL: Final = 1.0
LISTENERS_INTERVAL: Final = 30.0
"""Seconds between two reads of the host's sockets, once the program listens."""

log = structlog.get_logger("run")


class Notes:
    """The notes of ``instance``, which the doctor and the UI read."""

    def __init__(
        self, agent: AgentLink, clock: Clock, instance: Instance, listeners: Listeners | None
    ) -> None:
        self._agent = agent
        self._clock = clock
        self._serving = instance.health.serving
        self._definition = instance.definition
        self._advertised = instance.definition.address
        self._listeners = listeners
        self._listeners_note = ""
        self._listeners_due = clock.now()

    async def run(self, kept: KeptRegistration | None, has_bad_keys: Callable[[], bool]) -> None:
        """Observe and publish until cancelled."""
        clock, published = self._clock, ""
        while True:
            if self._serving.is_set():
                await clock.sleep(INTERVAL)
            else:
                await clock.wait(self._serving, until=clock.now() + INTERVAL)
            try:
                if self._listeners is not None:
                    self._listeners_note = self._listeners.note
                elif not self._definition.proxy_id and clock.now() >= self._listeners_due:
                    await self._observe_listeners()
                lines = (self._listeners_note, KEYS_REFUSED_NOTE if has_bad_keys() else "")
                notes = self._definition.ready_check["Notes"] = "\n".join(filter(None, lines))
                if notes != published:
                    await register_again(self._agent, kept)
                    published = notes
            except AgentError as error:  # the heartbeat warns of an outage
                log.debug("notes not published", error=str(error))

    async def _observe_listeners(self) -> None:
        """Note a program outside the mesh that its callers cannot reach."""
        own, note = self._definition, ""
        assert own.program is not None
        if own.program.path or not (hosts := listening_hosts(own.program.port)):
            return
        self._listeners_due = self._clock.now() + LISTENERS_INTERVAL
        if all(map(is_loopback, hosts)) and await self._is_advertised_elsewhere():
            note = LOOPBACK_NOTE + str(replace(own.program, host=hosts[0]))
            if note != self._listeners_note:
                log.warning(
                    "the program listens only on loopback, where callers do not look for it",
                    advertised=self._advertised,
                    fix="let it listen on that address, or add -mesh",
                )
        self._listeners_note = note

    async def _is_advertised_elsewhere(self) -> bool:
        """The catalog has the node's address; the agent tells it only with ``agent:read``."""
        own = self._definition
        if not self._advertised:
            rows = await self._agent.get(f"/v1/catalog/service/{own.name}")
            self._advertised = next((it["Address"] for it in rows if it["ServiceID"] == own.id), "")
        return bool(self._advertised) and not is_loopback(self._advertised)
