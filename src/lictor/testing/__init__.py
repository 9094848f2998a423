"""Real agents and clusters inside your tests: started at once, on free ports, nothing left behind.

With pytest the fixtures ``lictor_agent`` and ``lictor_cluster`` are there by themselves::

    def test_failover(lictor_cluster):
        lictor_cluster.kill(lictor_cluster.leader)
        client = consul.Consul(port=lictor_cluster.leader.http_port)
        client.kv.put("a", "1")

Elsewhere use :func:`cluster`, :func:`background_agent` or :func:`running_agent`. pytest imports
this package in every project, so the agent's code is loaded only when one starts.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

from .agent import START_TIMEOUT, TestAgent, background_agent, running_agent
from .clusters import TestCluster, TestServer, cluster
from .plain_imports import PlainImports
from .settings import dev_config

try:
    import pytest
except ImportError:  # only the fixtures need it
    pass
else:

    def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
        """A pytest hook, which runs before the project imports anything."""
        sys.meta_path.insert(0, finder := PlainImports())
        early_config.add_cleanup(lambda: sys.meta_path.remove(finder))

    @pytest.fixture
    def lictor_agent() -> Iterator[TestAgent]:
        """A pytest fixture: a new agent for each test."""
        with background_agent() as agent:
            yield agent

    @pytest.fixture
    def lictor_cluster() -> Iterator[TestCluster]:
        """A pytest fixture: a new cluster of three servers for each test."""
        with cluster(3) as started:
            yield started


__all__ = [
    "START_TIMEOUT",
    "TestAgent",
    "TestCluster",
    "TestServer",
    "background_agent",
    "cluster",
    "dev_config",
    "running_agent",
]
