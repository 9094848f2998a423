"""A cluster of agent processes on loopback, with their sidecars."""

from __future__ import annotations

import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from support.polling import attempts, wait_for
from support.processes import START_ATTEMPTS, Agent, Ports, ProcessFailed, lictor_command
from support.sidecars import Sidecar, register

RETRY_JOIN = '-hcl=retry_interval = "200ms"'
FAST = (
    RETRY_JOIN,
    '-hcl=autopilot { server_stabilization_time = "200ms" }',
    '-hcl=performance { leave_drain_time = "100ms" }',
)


def raft_timing(servers: int) -> list[str]:
    """Under pytest, an election timeout of 2 s, so that a busy machine causes no election.

    That adds about 2 s to each intended election. Benchmarks and soak programs keep the default.
    """
    is_needed = servers > 1 and "PYTEST_CURRENT_TEST" in os.environ
    return ["-hcl=performance { raft_multiplier = 7 }"] if is_needed else []


class ProcessCluster:
    """The servers ``s0``... and client agents ``c0``..., not yet started.

    Each runs ``command`` (Lictor's by default) with ``timing`` and ``arguments``, and joins the
    servers. Leaving a ``with`` block ends every process, and adds the agents' logs to an error.
    A test of elections passes ``timing=FAST``, which keeps the product's election timeout.
    """

    def __init__(
        self,
        directory: Path,
        size: int,
        *arguments: str,
        clients: int = 0,
        command: Sequence[str] = (),
        timing: Sequence[str] | None = None,
    ) -> None:
        if timing is None:  # another program may scale the multiplier differently
            timing = FAST if command else [*FAST, *raft_timing(size)]
        self.directory = directory
        self.command = command or lictor_command()
        self._size = size
        self._arguments = [*timing, *arguments]
        self.seeds: list[str] = []
        self.agents: list[Agent] = []
        """All of them, also those added later."""
        self.sidecars: dict[str, Sidecar] = {}
        """Those of :meth:`serve`, by service instance."""
        self.public: dict[str, int] = {}
        """Their public ports."""
        self._cleanup = ExitStack()
        self.servers = [self.add_server(f"s{number}") for number in range(size)]
        self.clients = [self.add_client(f"c{number}") for number in range(clients)]
        self.update_seeds()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is not None:
            error.add_note(self.logs())
        self._cleanup.close()

    @property
    def agent(self) -> Agent:
        """The first server, at which sidecars run by default."""
        return self.servers[0]

    def add_server(self, name: str, *arguments: str) -> Agent:
        """Another server, not yet started."""
        return self._add(name, f"-bootstrap-expect={self._size}", *arguments, is_server=True)

    def add_client(self, name: str, *arguments: str) -> Agent:
        """Another client agent, not yet started."""
        return self._add(name, *arguments, is_server=False)

    def _add(self, name: str, *own: str, is_server: bool) -> Agent:
        arguments = [*self._arguments, *self.seeds, *own]
        agent = Agent(name, self.command, self.directory / name, arguments, is_server=is_server)
        self._cleanup.callback(agent.kill)
        self.agents.append(agent)
        return agent

    def update_seeds(self) -> None:
        """Have each agent join the servers at their present addresses, from its next start."""
        stale = self.seeds
        self.seeds = [f"-retry-join={each.host}:{each.ports.serf_lan}" for each in self.servers]
        for agent in self.agents:
            agent.arguments = [
                *(word for word in agent.arguments if word not in stale),
                *self.seeds,
            ]

    def change_ports(self) -> None:
        """Give each agent other ports, from its next start."""
        for agent in self.agents:
            agent.ports = Ports.draw()
        self.update_seeds()

    def launch(self) -> None:
        """Start those of ``servers`` and ``clients`` that do not run, and wait for nothing."""
        for agent in (*self.servers, *self.clients):
            if agent.process is None:
                agent.launch()

    def start(self) -> Self:
        """Launch them; wait until all servers vote and each agent finds itself in the catalog.

        That needs anonymous reads. If another process has taken a port, all get new ones.
        """
        for attempts_left in reversed(range(START_ATTEMPTS)):
            self.launch()
            try:
                for agent in (*self.servers, *self.clients):
                    agent.wait_until_leading()
                self.wait_for_voters()
                break
            except ProcessFailed, TimeoutError:
                if not attempts_left or "address already in use" not in self.logs().lower():
                    raise
                self.kill()
                self.change_ports()
        for agent in (*self.servers, *self.clients):
            agent.wait_until_registered()
        return self

    def wait_for_voters(self) -> None:
        """Wait until each server knows that all of them vote."""
        wait_for("all voters", lambda: all(voters(each) == self._size for each in self.servers))

    def leader(self) -> Agent:
        """The server that all running servers name as the leader."""
        for _ in attempts("one leader"):
            found = {named(server) for server in self.running()}
            for server in self.running():
                if found == {f"{server.host}:{server.ports.server}"}:
                    return server
        raise AssertionError("unreachable")

    def followers(self) -> list[Agent]:
        leader = self.leader()
        return [server for server in self.running() if server is not leader]

    def running(self) -> list[Agent]:
        return [server for server in self.servers if server.process is not None]

    def kill(self) -> None:
        for agent in self.agents:
            agent.kill()

    def logs(self) -> str:
        return "\n".join(agent.log() for agent in self.agents)

    def start_sidecar(self, *flags: str, agent: Agent | None = None, **options: Any) -> Sidecar:
        """A running ``connect proxy``; ``options`` are those of :class:`Sidecar`."""
        sidecar = Sidecar(agent or self.agent, flags, self.directory, **options)
        self._cleanup.callback(sidecar.stop)
        sidecar.start()
        return sidecar

    def serve(
        self, name: str, port: int, *flags: str, agent: Agent | None = None, **options: Any
    ) -> Sidecar:
        """Register ``name`` at ``port`` with the ``options`` of ``register``; start its sidecar."""
        instance = options.get("instance", name)
        self.public[instance] = register(agent or self.agent, name, port, **options)
        sidecar = self.start_sidecar(f"-sidecar-for={instance}", *flags, agent=agent)
        self.sidecars[instance] = sidecar
        return sidecar


def named(server: Agent) -> str:
    """Whom ``server`` takes for the leader; empty while it knows none or does not answer."""
    try:
        answer = server.request("GET", "/v1/status/leader", timeout=2.0)
    except OSError:
        return ""
    return answer.json() if answer.status == 200 else ""


def put(server: Agent, key: str, value: str) -> bool:
    """Whether the write was acknowledged."""
    try:
        answer = server.request("PUT", f"/v1/kv/{key}", value, timeout=15.0)
    except OSError:
        return False
    return answer.status == 200 and answer.json() is True


def refuse(servers: Sequence[Agent]) -> None:
    """Know no leader, and say so to everybody but who takes what is stale.

    All ask at once: each is kept waiting for as long as an election may take.
    """
    asked = [
        (server, *question)
        for server in servers
        for question in (
            ("GET", "/v1/kv/a"),
            ("GET", "/v1/kv/a?consistent"),
            ("PUT", "/v1/kv/b", "2"),
        )
    ]
    with ThreadPoolExecutor(len(asked)) as pool:
        answers = list(pool.map(lambda one: one[0].request(*one[1:], timeout=30.0), asked))
    assert {(answer.status, answer.text) for answer in answers} == {(500, "No cluster leader")}
    for server in servers:
        stale = server.request("GET", "/v1/kv/a?stale&raw")
        assert (stale.status, stale.text) == (200, "1")
        assert stale.headers["x-consul-knownleader"] == "false"


def transferred(server: Agent) -> bool:
    """Whether leadership moved; on a busy machine nobody may take it in time."""
    answer = server.request("POST", "/v1/operator/raft/transfer-leader")
    if answer.status == 200:
        assert answer.json() == {"Success": True}
        return True
    assert "took over in time" in answer.text
    return False


def voters(server: Agent) -> int:
    """The number of voters according to ``server``; 0 on an error."""
    answer = server.request("GET", "/v1/operator/raft/configuration")
    return sum(each["Voter"] for each in answer.json()["Servers"]) if answer.status == 200 else 0
