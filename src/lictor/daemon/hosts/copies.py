"""Keeps a copy of a running host, such as a cloned machine, out of the cluster.

A refusal by the servers does not prove a copy: a host that reboots at a new address is refused too,
until gossip finds its old address failed. The proof is that an agent of the same name answers
there, or that the refusal lasts far longer than gossip needs. The copy records that in its own data
directory, so it holds whatever happens to the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import structlog

from lictor.daemon.rpc_port import RPCPort
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import Event, NameConflict
from lictor.registry.membership.swim import suspicion
from lictor.registry.rpc.pool import RunningElsewhere
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .interfaces import AgentParts

log = structlog.get_logger("agent")

FILE: Final = "host/refused-copy"
"""Exists until an operator deletes it. It has a sentence with both addresses."""

CHECKS: Final = 5
"""Checks without a refusal after which a name conflict is dismissed."""
CHECK_INTERVAL: Final = 2.0
"""Seconds between the checks that follow one name conflict."""
LASTING_REFUSAL: Final = 30
"""In minimum suspicion timeouts: five times the maximum."""
MIN_PATIENCE: Final = 120.0
"""Seconds; the servers may have slower gossip settings than this agent."""
REPORT_INTERVAL: Final = 15.0
"""Seconds between a copy's handshakes, which keep it in the servers' logs and the doctor."""


def copy_refusal(config: AgentConfig, runtime: Runtime) -> str:
    """Why this agent must not start, and what to do; empty unless it is a refused copy."""
    if config.dev or not config.data_dir:
        return ""
    return read_refusal(Path(config.data_dir), runtime.disk.read)


def read_refusal(data_dir: Path, read: Callable[[Path], bytes]) -> str:
    """The finding in ``data_dir``, and what to do; empty if it has none."""
    path = data_dir / FILE
    try:
        finding = read(path).decode("utf-8", "replace").strip()
    except FileNotFoundError, NotADirectoryError:
        return ""
    return (
        f"{finding} To make it a new host, stop the agent, empty {data_dir}, and enroll it. "
        f"To let it replace the original, switch that off, delete {path}, and restart this agent."
    )


class CopyDetector:
    """Finds out whether a running agent is a copy, when gossip has its name at another address."""

    def __init__(
        self, agent: AgentParts, runtime: Runtime, held: Callable[[], Credentials | None]
    ) -> None:
        self._agent = agent
        self._runtime = runtime
        self._held = held
        self._task: asyncio.Task[None] | None = None
        self.found: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Done when this agent is a copy; has a message for the log."""

    def observe(self, event: Event) -> None:
        """Follow an event of the LAN pool."""
        if not isinstance(event, NameConflict) or event.name != self._agent.config.node_name:
            return
        is_idle = self._task is None or self._task.done()
        if is_idle and not self.found.done() and (held := self._held()) is not None:
            self._task = asyncio.create_task(self._check(Listen(*event.claimed), held))

    async def close(self) -> None:
        """Stop checking. Stop gossip first."""
        await cancel_and_wait(self._task)

    async def _check(self, other: Listen, held: Credentials) -> None:
        agent, clock = self._agent, self._runtime.clock
        admissions, refused_since = 0, inf
        while admissions < CHECKS:
            servers = [*(it.rpc_address for it in agent.servers()), *held.grant.placement.servers]
            is_proved = clock.now() - refused_since > self._patience() or await self._runs_at(other)
            if not await is_refused(agent.config, agent.port, servers):
                admissions, refused_since = admissions + 1, inf
            elif is_proved:
                self.found.set_result(await record_copy(agent.config, self._runtime, other.host))
                return
            else:
                refused_since = min(refused_since, clock.now())
            await clock.sleep(CHECK_INTERVAL)

    def _patience(self) -> float:
        """Seconds after which the servers would long have found a former address failed."""
        assert self._agent.cluster is not None
        gossip, size = self._agent.config.gossip_lan, len(self._agent.cluster.pool.members())
        timeout = suspicion.shortest(gossip.suspicion_mult, size, gossip.probe_interval)
        return max(MIN_PATIENCE, LASTING_REFUSAL * timeout)

    async def _runs_at(self, other: Listen) -> bool:
        """Another host that has taken over the address would list itself there too."""
        assert self._agent.cluster is not None
        try:
            members = await self._agent.cluster.pool.members_at(other.text)
        except (OSError, MembershipError) as error:
            log.debug("no agent at the host's other address", error=str(error))
            return False
        there = [it.name for it in members if (it.address, it.port) == (other.host, other.port)]
        return there == [self._agent.config.node_name]


async def record_copy(config: AgentConfig, runtime: Runtime, original: str) -> str:
    """Store that this agent is a copy of the one at ``original``; return that finding."""
    finding = (
        f'The agent at {config.advertise_lan} is a copy of the host "{config.node_name}", '
        f"which was running at {original}."
    )
    disk, path = runtime.disk, Path(config.data_dir) / FILE
    try:
        await disk.run_aside(partial(disk.write_atomic, path, f"{finding}\n".encode()))
    except OSError as error:
        log.warning("refusal of this copy not stored", path=str(path), error=str(error))
    return finding


async def is_refused(config: AgentConfig, port: RPCPort, servers: Iterable[str]) -> bool:
    """Whether more of the other ``servers`` refuse this agent as a copy than admit it.

    One is not enough: after its restart, a server may have met the copy before the original.
    """
    own = Listen(config.advertise_lan, config.ports.server).text if config.server else ""
    pool = port.callers()

    async def vote(address: str) -> int:
        try:
            await pool.connected(address)
        except OSError as error:
            return 1 if isinstance(error, RunningElsewhere) else 0
        return -1

    try:
        return sum(await asyncio.gather(*map(vote, sorted(set(servers) - {own})))) > 0
    finally:
        await pool.close()


async def report_copy(
    config: AgentConfig, runtime: Runtime, port: RPCPort, held: Credentials
) -> None:
    """Show the servers that this copy still exists, until cancelled. It sends only handshakes."""
    from lictor.registry.hosts import agent_ca  # loads cryptography

    port.gate.set_own_key(agent_ca.inspect(held.chain).key_id)
    while True:
        await is_refused(config, port, held.grant.placement.servers)
        await runtime.clock.sleep(REPORT_INTERVAL)
