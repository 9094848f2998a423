"""Real processes for the acceptance tests.

``ACCEPTANCE_AGENT=consul`` runs the same tests against a real Consul: that is how we know that a
test demands what Consul does, and nothing else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest
from support import processes
from support.agent_pair import wait_for_own_metadata
from support.process_cluster import ProcessCluster
from support.processes import MESH, Agent, new_agent

AgentFactory = Callable[..., Agent]


@pytest.fixture
def make_agent(tmp_path: Path) -> Iterator[AgentFactory]:
    """Make agents under test of one's own; each is started by the caller and ended here."""
    made: list[Agent] = []

    def make(name: str = "crash-node", **options: object) -> Agent:
        agent = new_agent(tmp_path / name, name=name, **options)
        made.append(agent)
        return agent

    yield make
    for agent in made:
        agent.kill()


@pytest.fixture(scope="session")
def lictor_agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """The agent under test, running, shared by the tests of one worker."""
    agent = new_agent(tmp_path_factory.mktemp("agent"), name="node-under-test")
    agent.start()
    yield agent
    agent.stop()


@pytest.fixture(scope="session")
def consul_agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A real Consul, running, shared by the tests of one worker."""
    agent = processes.consul(tmp_path_factory.mktemp("consul"), name="node-under-test")
    agent.start()
    wait_for_own_metadata(agent)
    yield agent
    agent.stop()


@pytest.fixture
def start_cluster(tmp_path: Path) -> Iterator[Callable[..., ProcessCluster]]:
    """Start clusters of a size, with further arguments; they end with the test."""
    numbers = count()
    with ExitStack() as stack:

        def start(size: int, *arguments: str, **options: object) -> ProcessCluster:
            directory = tmp_path / f"cluster-{next(numbers)}"
            return stack.enter_context(
                ProcessCluster(directory, size, *arguments, **options)
            ).start()

        yield start


@pytest.fixture(scope="module")
def mesh_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """One server with the mesh, running, shared by the tests of a file."""
    with ProcessCluster(tmp_path_factory.mktemp("mesh"), 1, MESH) as cluster:
        yield cluster.start()


@pytest.fixture(autouse=True)
def log_on_failure(request: pytest.FixtureRequest) -> Iterator[None]:
    """Print the agent's last log lines where a test that used it failed."""
    yield
    for name in ("lictor_agent", "consul_agent"):
        if name in request.fixturenames and name in getattr(request.node, "funcargs", {}):
            print(request.node.funcargs[name].log(lines=25))
