"""A cluster of agent processes on loopback."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from acceptance import processes
from acceptance.processes import Agent

from support.polling import attempts

SECONDS = 40.0


class Cluster:
    """Servers that find each other, on loopback."""

    def __init__(self, directory: Path, size: int) -> None:
        self.directory = directory
        self.size = size
        self.servers: list[Agent] = []
        self.clients: list[Agent] = []
        self.seeds: list[str] = []
        for number in range(size):
            self.add(f"s{number}")

    def add(self, name: str) -> Agent:
        """One more server, not yet started."""
        server = processes.lictor(self.directory / name, name=name)
        self.seeds.append(f"-retry-join=127.0.0.1:{server.ports.serf_lan}")
        server.arguments = [
            f"-bootstrap-expect={self.size}",
            '-hcl=retry_interval = "200ms"',
            '-hcl=autopilot { server_stabilization_time = "200ms" }',
            '-hcl=performance { leave_drain_time = "100ms" }',
            *self.seeds,
        ]
        self.servers.append(server)
        return server

    def client(self, name: str) -> Agent:
        """A client agent, not yet started."""
        agent = processes.lictor(self.directory / name, name=name)
        agent.arguments = [
            "-server=false",
            "-bootstrap-expect=0",
            '-hcl=retry_interval = "200ms"',
            *self.seeds,
        ]
        self.clients.append(agent)
        return agent

    def leader(self) -> Agent:
        """The server that all who answer call the leader."""
        for _ in attempts("one leader", seconds=SECONDS):
            found = {named(server) for server in self.running()}
            if len(found) == 1 and (address := found.pop()):
                for server in self.running():
                    if address == f"127.0.0.1:{server.ports.server}":
                        return server
        raise AssertionError("unreachable")

    def logs(self) -> str:
        return "\n".join(f"--- {server.name}\n{server.log()}" for server in self.servers)

    def running(self) -> list[Agent]:
        return [server for server in self.servers if server.process is not None]

    def kill(self) -> None:
        for agent in (*self.servers, *self.clients):
            agent.kill()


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
    with ThreadPoolExecutor(len(asked)) as crowd:
        answers = list(crowd.map(lambda one: one[0].request(*one[1:], timeout=30.0), asked))
    assert {(answer.status, answer.text) for answer in answers} == {(500, "No cluster leader")}
    for server in servers:
        stale = server.request("GET", "/v1/kv/a?stale&raw")
        assert (stale.status, stale.text) == (200, "1")
        assert stale.headers["x-consul-knownleader"] == "false"


def formed(directory: Path, size: int, *arguments: str) -> Cluster:
    """A cluster of ``size`` servers, with these arguments too, that lead and vote."""
    for attempt in range(3):
        made = Cluster(directory / str(attempt), size)
        for server in reversed(made.servers):  # any order does
            server.arguments = [*server.arguments, *arguments]
            server.launch()
        try:
            made.leader()
        except TimeoutError as error:
            made.kill()
            if (
                "address already in use" not in made.logs()
            ):  # another process took the port: draw again
                raise AssertionError(f"{error}\n{made.logs()}") from error
        else:
            return made
    raise AssertionError("no free ports")


def transferred(server: Agent) -> bool:
    """Whether leadership moved; on a busy machine nobody may take it in time."""
    answer = server.request("POST", "/v1/operator/raft/transfer-leader")
    if answer.status == 200:
        assert answer.json() == {"Success": True}
        return True
    assert answer.text.endswith("leadership transfer timeout")
    return False


def voters(server: Agent) -> int:
    """The number of voters according to ``server``; 0 on an error."""
    answer = server.request("GET", "/v1/operator/raft/configuration")
    return sum(each["Voter"] for each in answer.json()["Servers"]) if answer.status == 200 else 0
