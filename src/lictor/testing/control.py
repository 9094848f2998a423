"""Drives the hosts of a test cluster: bootstrap, faults, and the waits for their effects."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from lictor.daemon.lifecycle import RunningAgent
from lictor.registry.cluster.bootstrap import BootstrapPeers
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import MemberStatus
from lictor.registry.model.records import PASSING, SERF_HEALTH
from lictor.registry.model.server_tags import ServerInfo
from lictor.runtime.system import SystemClock

from .agent import START_TIMEOUT
from .host import PORTS, Down, Host, Run, server_of
from .network import Port
from .readiness import missing, wait_for_sync
from .settings import server_config
from .status import Status, has_quorum, leader_of, unsettled

CLOCK: Final = SystemClock()

POLL_INTERVAL: Final = 0.01
REJOIN_INTERVAL: Final = 0.25
"""Seconds between two joins of servers that have yet to see each other."""
NO_QUORUM_TIMEOUT: Final = 2.0
"""Seconds to wait for a leader while none can be elected; another thread may end the fault."""


@contextmanager
def running_cluster(size: int, settings: Mapping[str, object]) -> Iterator[Control]:
    """A cluster that serves, until the block ends."""
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(TemporaryDirectory(prefix="lictor-cluster-")))
        hosts = []
        for number in range(size):
            ports: dict[str, Port] = {}
            for use in PORTS:
                ports[use] = Port()
                cleanup.callback(ports[use].release)
            numbers = {use: port.number for use, port in ports.items()}
            data_dir = directory / f"server-{number}"
            config = server_config(settings, size=size, data_dir=data_dir, ports=numbers)
            data_dir.mkdir(mode=0o700)
            hosts.append(Host(config, ports))
        control = Control(hosts)
        cleanup.callback(control.close)
        control.bootstrap()
        yield control


class Control:
    """The hosts of one cluster."""

    def __init__(self, hosts: list[Host]) -> None:
        self.hosts = hosts

    def bootstrap(self) -> None:
        """Start the servers as one cluster, without the timers of gossip and of an election."""
        runs = [host.start() for host in self.hosts]
        if len(runs) > 1:  # a single server has bootstrapped itself
            servers = sorted((run.call(_server_info) for run in runs), key=lambda one: one.raft_id)
            configuration = BootstrapPeers(tuple(servers)).configuration
            for run in runs:
                run.call(lambda agent: server_of(agent).raft.bootstrap(configuration))
            _join(runs)
            runs[0].call(_campaign)
        self.settle(is_new=True)
        for run in runs:
            run.serve()  # only now: an earlier sync could come before its token exists
        for run in runs:
            run.call(wait_for_sync)

    def close(self) -> None:
        """End every server. All stand still first, so that none sees another fail."""
        runs = [host.run for host in self.hosts if host.run is not None]
        with ExitStack() as steps:
            for run in runs:
                steps.callback(run.join)
            for run in runs:
                steps.callback(run.kill)
            for run in runs:
                with suppress(Down):
                    run.freeze()

    def kill(self, host: Host) -> None:
        """Crash ``host``, if it runs."""
        if host.run is not None:
            host.run.kill()
            host.run.join()

    def partition(self, hosts: Collection[Host]) -> None:
        """Cut ``hosts`` from the others."""
        for host in self.hosts:
            beyond = [other for other in self.hosts if (other in hosts) != (host in hosts)]
            host.cut_off = host.cut_off.union(*(other.peer_addresses for other in beyond))
        for host in self.hosts:
            if host.run is not None:
                host.run.break_cut_connections()

    def heal(self) -> None:
        """End all partitions."""
        for host in self.hosts:
            host.cut_off = frozenset()

    def leader(self) -> Host:
        """The leader of the side with a quorum. Raises TimeoutError."""
        began = CLOCK.now()
        while True:
            sides = [_statuses(side) for side in self._sides()]
            for leader in filter(None, map(leader_of, sides)):
                return next(host for host in self.hosts if host.name == leader.name)
            waited = CLOCK.now() - began
            if waited > NO_QUORUM_TIMEOUT and not any(map(has_quorum, sides)):
                raise TimeoutError(f"no leader: there is no quorum ({self._faults()})")
            if waited > START_TIMEOUT:
                raise TimeoutError(f"no leader was elected within {START_TIMEOUT:.0f} s")
            CLOCK.block(POLL_INTERVAL)

    def settle(self, *, is_new: bool = False) -> None:
        """Wait until the servers that reach each other serve together. Raises TimeoutError.

        A new cluster must also have what its first leader sets up.
        """
        for side in self._sides():
            began = joined = CLOCK.now()
            index = max((each.commit_index for each in _statuses(side)), default=0)
            if not is_new:
                _join(side)
            while reason := unsettled(found := _statuses(side, is_new=is_new), index=index):
                now = CLOCK.now()
                if now - began > START_TIMEOUT:
                    raise TimeoutError(f"after {START_TIMEOUT:.0f} s, {reason}")
                names = {each.name for each in found}
                if now - joined > REJOIN_INTERVAL and any(names - each.alive for each in found):
                    _join(side)
                    joined = now
                CLOCK.block(POLL_INTERVAL)

    def _sides(self) -> list[list[Run]]:
        """The servers that run and are not frozen, grouped by partition."""
        sides: dict[object, list[Run]] = {}
        for host in self.hosts:
            if host.run is not None and host.run.is_running and not host.run.is_frozen:
                sides.setdefault(host.cut_off, []).append(host.run)
        return list(sides.values())

    def _faults(self) -> str:
        sides = [" ".join(run.host.name for run in side) for side in self._sides()]
        return f"running: {' | '.join(sides) or 'none'}, of {len(self.hosts)} servers"


def _statuses(side: list[Run], *, is_new: bool = False) -> list[Status]:
    found = []
    for run in side:
        with suppress(Down):
            found.append(run.call(partial(_status, is_new=is_new)))
    return found


def _join(side: list[Run]) -> None:
    """Have each server exchange its gossip state with the others; gossip alone takes 30 s."""

    async def join(agent: RunningAgent) -> None:
        assert agent.cluster is not None
        others = [run.host.config for run in side if run.host.name != agent.config.node_name]
        if others:
            await agent.cluster.join([each.listeners.serf_lan.text for each in others])

    for run in side:
        with suppress(Down, MembershipError):  # `settle` tries again, and reports what is missing
            run.call(join)


async def _server_info(agent: RunningAgent) -> ServerInfo:
    return next(each for each in agent.servers() if each.name == agent.config.node_name)


async def _campaign(agent: RunningAgent) -> None:
    server_of(agent).raft.campaign()


async def _status(agent: RunningAgent, *, is_new: bool) -> Status:
    assert agent.cluster is not None
    raft, state = server_of(agent).raft, server_of(agent).machine.state
    members = agent.cluster.pool.members()
    return Status(
        name=agent.config.node_name,
        raft_id=raft.node_id,
        term=raft.term,
        leader_id=raft.leader_id,
        is_leader=raft.is_leader,
        voters=frozenset(raft.configuration.voters),
        commit_index=raft.commit_index,
        applied_index=raft.applied_index,
        alive=frozenset(each.name for each in members if each.status is MemberStatus.ALIVE),
        passing=frozenset(
            check.node
            for check in state.checks.rows.values()
            if (check.check_id, check.status) == (SERF_HEALTH, PASSING)
        ),
        missing=missing(agent) if is_new else (),
    )
