"""The clusters that are compared, what they consume, and their figures as lines of the table."""

from __future__ import annotations

import asyncio
import re
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support import processes
from support.polling import wait_for
from support.process_cluster import FAST, ProcessCluster
from support.processes import Agent

from bench import stalls, tools
from bench.deployment import MANAGEMENT, await_read, put_all
from bench.load import Measured
from bench.report import Line, middle
from bench.rows import Row

OURS, PEER = "lictor", "consul"

SETTINGS = (
    '-hcl=primary_datacenter = "dc1"',
    '-hcl=acl { enabled = true, default_policy = "deny", '
    f'tokens {{ master = "{MANAGEMENT}", agent = "{MANAGEMENT}" }} }}',
)
DEFAULT_TIMING = "-hcl=performance { raft_multiplier = 5 }"
"""For several servers. A single one keeps the harness's timing, with which it starts sooner."""

QUIET_SHARE = 0.1
"""Of a core: agents that use less have finished their work."""
QUIET_PERIOD = 0.25


@dataclass(frozen=True)
class Plan:
    """The command of each side, and how they are measured."""

    commands: Mapping[str, Sequence[str]]
    quick: bool = False
    gzip: bool = False

    def size(self, full: int) -> int:
        return full // 10 if self.quick else full

    def only(self, side: str) -> Plan:
        return Plan({side: self.commands[side]}, self.quick, self.gzip)


class Side:
    """One cluster, of either product."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.cluster = cluster
        self.agents = cluster.agents

    @property
    def leader(self) -> Agent:
        return self.cluster.leader()

    @property
    def client(self) -> Agent:
        return self.cluster.clients[0]

    def wait_until_ready(self) -> None:
        for agent in self.agents:
            await_read(agent, "/v1/acl/token/self", MANAGEMENT)
        wait_for("all voters", lambda: self.voters() == len(self.cluster.servers))
        wait_for(
            "all agents in the catalog",
            lambda: len(self.read("/v1/catalog/nodes")) == len(self.agents),
        )

    def read(self, path: str, agent: Agent | None = None) -> Any:
        """The JSON of a GET with the management token, by default at the leader."""
        headers = {"X-Consul-Token": MANAGEMENT}
        answer = (agent or self.leader).request("GET", path, headers=headers, timeout=60)
        if answer.status != 200:
            raise processes.ProcessFailed(f"GET {path}: {answer.status} {answer.text[:300]}")
        return answer.json()

    def voters(self) -> int:
        servers = self.read("/v1/operator/raft/configuration")["Servers"]
        return sum(server["Voter"] for server in servers)

    def term(self) -> int:
        """The highest Raft term of any server. Each election raises it."""
        return max(self._raft_stat(server, "term") for server in self.cluster.servers)

    def applied(self, server: Agent) -> int:
        return self._raft_stat(server, "applied_index")

    def _raft_stat(self, server: Agent, name: str) -> int:
        return int(self.read("/v1/agent/self", server)["Stats"]["raft"][name])

    def workload_tokens(self, count: int) -> list[str]:
        """Create tokens with a service identity each, which may read the whole catalog."""
        secrets = [secret_of(f"workload-{number}") for number in range(count)]
        bodies = (
            {"SecretID": secret, "ServiceIdentities": [{"ServiceName": f"workload-{number}"}]}
            for number, secret in enumerate(secrets)
        )
        put_all(self.leader, "/v1/acl/token", bodies)
        return secrets

    def team_token(self, name: str) -> str:
        """Create a token that may read the catalog, and write the keys below ``name``."""
        rules = f'key_prefix "{name}/" {{ policy = "write" }}\n'
        rules += 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'
        put_all(self.leader, "/v1/acl/policy", [{"Name": name, "Rules": rules}])
        token = {"SecretID": secret_of(name), "Policies": [{"Name": name}]}
        put_all(self.leader, "/v1/acl/token", [token])
        return secret_of(name)

    async def settle(self, seconds: float = 30.0) -> None:
        """Wait until the agents are quiet, or for ``seconds``."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            before = cpu_time(*self.agents)
            await asyncio.sleep(QUIET_PERIOD)
            if cpu_time(*self.agents) - before < QUIET_SHARE * QUIET_PERIOD:
                return


def secret_of(name: str) -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_DNS, name))


@contextmanager
def running(
    plan: Plan, *arguments: str, servers: int = 1, clients: int = 0
) -> Iterator[dict[str, Side]]:
    """A started cluster for each side of ``plan``."""
    # in the repository, so that fsync meets a disk also where /tmp is memory
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    timing = FAST if servers == 1 else (*FAST, DEFAULT_TIMING)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch)))
        sides = {}
        for name, command in plan.commands.items():
            cluster = ProcessCluster(
                directory / name, servers, *SETTINGS, *arguments,
                clients=clients, command=command, timing=timing,
            )  # fmt: skip
            stack.enter_context(cluster).launch()
            sides[name] = Side(cluster)
        for side in sides.values():
            side.wait_until_ready()
        yield sides


def cpu_time(*agents: Agent) -> float:
    """Seconds, of all of them."""
    return sum(stalls.cpu_time(stalls.pid_of(agent)) for agent in agents)


async def idle_shares(agents: Sequence[Agent], seconds: float) -> list[float]:
    """The share of a core that each agent uses during the next ``seconds``."""
    before, began = [cpu_time(agent) for agent in agents], time.monotonic()
    await asyncio.sleep(seconds)
    took = time.monotonic() - began
    return [(cpu_time(agent) - spent) / took for agent, spent in zip(agents, before, strict=True)]


def rpc_bytes_sent(server: Agent) -> int:
    """The kernel's count of the bytes that ``server`` has delivered on its open RPC connections."""
    command = ["ss", "--tcp", "--info", "--numeric", f"sport = :{server.ports.server}"]
    return sum(map(int, re.findall(r"bytes_acked:(\d+)", tools.run(command, seconds=0))))


def figure(name: str, unit: str, **targets: float) -> Row:
    return Row(name=name, kind="figure", unit=unit, **targets)


def line(name: str, unit: str, value: float, **targets: float) -> Line:
    """A figure that only our side has."""
    return Line(figure(name, unit, **targets), {OURS: Measured(value, 0, 0)})


def lines_of(rows: Iterable[Row], runs: Mapping[str, Sequence[Sequence[float]]]) -> list[Line]:
    """The median of each side's runs, each of which has one figure for each of ``rows``."""
    return [
        Line(row, {side: middle([Measured(run[at], 0, 0) for run in runs[side]]) for side in runs})
        for at, row in enumerate(rows)
    ]
