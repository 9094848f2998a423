"""Observes where a program in the mesh listens, and keeps the ways to it safe."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.client.core.registration import KeptRegistration
from lictor.client.errors import AgentError, Refused
from lictor.connect.firewall.sources import FIXED_SOURCES
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.records import OLD_UNIT_NOTE, OPEN_NOTE
from lictor.error_codes import ErrorCode
from lictor.run.agent import AgentLink
from lictor.run.definition import Definition
from lictor.run.options import RunFailed, RunPlan
from lictor.run.registration import other_listeners, register_again
from lictor.run.sidecars.base import Sidecar
from lictor.run.sockets import is_loopback, is_own_host, listening_hosts
from lictor.run.waiting import Deadline, pause_after
from lictor.runtime.interfaces import Clock
from lictor.runtime.linux.addresses import own_addresses

from .port import Port
from .sources import with_source

INTERVAL: Final = 5.0
"""Seconds between two reads of the host's sockets, once the program listens."""
APPLY_TIMEOUT: Final = 5.0
"""Seconds for the sidecar to apply another source address."""
CURES: Final = "let the program listen only on loopback, or add -public to keep its port open"
INSTALL: Final = "run `lictor install` on this host, and restart this unit"

log = structlog.get_logger("run")


def has_own_port(definition: Definition) -> bool:
    """Whether the instance is in the mesh, with a program on a TCP port of this host."""
    program = definition.program
    return bool(definition.proxy_id and program and program.port and is_own_host(program.host))


class Listeners:
    """The listeners of a ``definition`` that :func:`has_own_port`.

    Create the object before the registration, to which it adds the sidecar's source address.
    """

    def __init__(
        self, agent: AgentLink, clock: Clock, plan: RunPlan, definition: Definition, port: Port
    ) -> None:
        assert definition.program is not None
        self._agent, self._clock, self._plan = agent, clock, plan
        self._definition, self._port = definition, port
        self._program = definition.program
        self._others = set(other_listeners(plan, self._program))
        self._dialled = self._choose(self._hosts())
        definition.dial(self._dialled)
        self._kept: KeptRegistration | None = None
        self._sidecar: Sidecar | None = None
        self._turn = asyncio.Lock()
        self._has_acls: bool | None = None
        self._is_listening = False
        self._refusal = ""
        self._is_refused = asyncio.Event()
        self.note = ""
        """What the doctor should know."""

    def attach(self, kept: KeptRegistration | None, sidecar: Sidecar | None) -> None:
        """Send later changes through the registration ``kept`` to ``sidecar``.

        Call this just before the program starts.
        """
        self._kept, self._sidecar = kept, sidecar
        self._others.intersection_update(listening_hosts(self._program.port))

    async def run(self) -> None:
        """Observe until cancelled. Raises RunFailed if the program must not run."""
        clock, seen_at = self._clock, self._clock.now()
        while not self._refusal:
            self._port.check_node_proxy(self._definition.public)  # it may have been replaced
            await self.observe()
            seen_at = clock.now() if self._is_listening else seen_at
            pause = INTERVAL if self._is_listening else pause_after(clock.now() - seen_at)
            await clock.wait(self._is_refused, until=clock.now() + pause)
        raise RunFailed(self._refusal, code=self._plan.permanent_code)

    async def observe(self) -> str:
        """Look now, and adapt the sidecar. Return why the program must get no traffic, if so."""
        async with self._turn:
            hosts = self._hosts()
            self._is_listening = bool(hosts)
            if hosts:
                await self._judge([each for each in hosts if not is_loopback(each)])
            if not self._refusal and (dialled := self._choose(hosts)) != self._dialled:
                await self._apply(dialled)
            return self._refusal

    def _hosts(self) -> list[str]:
        return [each for each in listening_hosts(self._program.port) if each not in self._others]

    def _choose(self, hosts: Sequence[str]) -> Address:
        # PostgreSQL's `samehost` trusts the host's addresses, so an address of no host comes first.
        sources = [FIXED_SOURCES[0]] if self._port.is_closed else []
        addresses = own_addresses()
        sources += sorted(addresses, key=lambda each: each != self._definition.address)
        return with_source(self._program, hosts, sources)

    async def _apply(self, dialled: Address) -> None:
        self._dialled = dialled
        self._definition.dial(dialled)
        kept, sidecar = self._kept, self._sidecar
        assert kept is not None
        assert sidecar is not None

        async def obstacle() -> str:
            return "" if await sidecar.dials(dialled) else "the sidecar's new source address"

        try:
            await register_again(self._agent, kept)
            await Deadline(self._clock, APPLY_TIMEOUT).wait(obstacle)
        except (AgentError, RunFailed) as error:
            kept.mark_incomplete()  # the heartbeat repeats the registration
            log.warning("source address not applied", source=dialled.source, error=str(error))

    async def _judge(self, exposed: Sequence[str]) -> None:
        """Refuse or report a program that can be reached around the mesh at ``exposed``."""
        plan = self._plan
        if not exposed or self._port.is_closed or plan.is_public:
            self.note = ""
            return
        address = str(replace(self._program, host=exposed[0]))
        note, cause, fix = OPEN_NOTE + address, self._port.obstacle, CURES
        if plan.has_old_unit:
            note, cause, fix = (
                f"{note}\n{OLD_UNIT_NOTE}",
                "the unit is of an older release",
                INSTALL,
            )
        elif await self._are_acls_on():
            self._refusal = (
                f"the program listens at {address}, where callers need no certificate or intention;"
                f" {CURES}. The port cannot be closed: {cause}"
            )
            self._is_refused.set()
            return
        if note != self.note:
            event = "the program can be reached around the mesh"
            log.warning(event, address=address, cause=cause, fix=fix)
        self.note = note

    async def _are_acls_on(self) -> bool:
        """Whether the cluster is known to have ACLs."""
        if self._has_acls is None:
            try:
                self._has_acls = await _has_acls(self._agent)
            except AgentError as error:  # the next look asks again
                log.debug("ACLs not known", error=str(error))
        return bool(self._has_acls)


async def _has_acls(agent: AgentLink) -> bool:
    """Whether the agent or its servers have ACLs. It needs no permission. Raises AgentError."""
    try:
        await agent.request("GET", "/v1/acl/token/self", {"stale": ""})
    except Refused as error:  # also an outage: only an agent with ACLs asks a server
        if error.code is ErrorCode.ACL_DISABLED:
            tags = (each["Tags"] for each in await agent.get("/v1/agent/members"))
            return any(
                member.get("role") == "consul" and member.get("acls") == "1" for member in tags
            )
    return True
