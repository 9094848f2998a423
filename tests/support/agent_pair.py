"""An agent of ours and a real Consul beside it, made alike, for a module of tests."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from support import processes
from support.differential import OWN_NODE
from support.polling import wait_for
from support.processes import Agent

AS_OLD_AS_THE_ORACLE = '-hcl=version = "1.8.7"'
"""So that the versions in the answers of both sides are equal."""

FIXED_NODE_ID = "-node-id=77777777-7777-4777-8777-777777777777"
"""Consul also finds a node by the start of its ID: ``dc1.node.consul`` by one in 256 random IDs."""


def knows_itself(agent: Agent) -> bool:
    """Whether the agent's own node is in the catalog as it always will be."""
    (node,) = agent.get("/v1/catalog/nodes")
    return bool(node["TaggedAddresses"] and agent.get(f"/v1/health/node/{OWN_NODE}"))


def wait_for_own_metadata(agent: Agent) -> None:
    """Wait until the catalog has the metadata and the tagged addresses of every agent's node.

    Consul's leader can register a node without them. The next full sync, up to two minutes later,
    adds them. Call it before the test registers nodes of its own.
    """

    def is_synced() -> bool:
        nodes = agent.get("/v1/catalog/nodes")
        return all(node["Meta"] and node["TaggedAddresses"] for node in nodes)

    wait_for("the nodes' metadata", is_synced, seconds=180)


def has_root(agent: Agent) -> bool:
    """Whether the mesh's authority is set up."""
    return bool(agent.get("/v1/connect/ca/roots")["ActiveRootID"])


def begin_virtual_addresses(agent: Agent) -> None:
    """Make Lictor assign virtual addresses, which else begins at some time during a comparison."""
    node = {"Node": "first-in-mesh", "Address": "10.0.0.1"}
    service = {"Service": "first-in-mesh", "Port": 1, "Connect": {"Native": True}}

    def write(action: str, body: dict[str, Any]) -> None:
        response = agent.request("PUT", f"/v1/catalog/{action}", json.dumps(body).encode())
        assert response.status == 200, response.text

    def has_address() -> bool:
        return "consul-virtual" in agent.request("GET", "/v1/catalog/service/first-in-mesh").text

    write("register", node | {"Service": service})
    wait_for("a virtual address", has_address)
    write("deregister", node)


def running(
    make: Callable[..., Agent],
    directory: Path,
    *arguments: str,
    ready: Callable[[Agent], bool] = knows_itself,
) -> Iterator[Agent]:
    """A new agent with these flags, once it is ``ready``; stopped afterwards."""
    agent = make(directory, name=OWN_NODE, arguments=(AS_OLD_AS_THE_ORACLE, *arguments))
    agent.start()
    try:
        wait_for_own_metadata(agent)
        wait_for("a ready agent", lambda: ready(agent))
    except BaseException:
        agent.kill()
        raise
    yield agent
    if make is processes.consul:
        agent.kill()  # its shutdown is slow, and not under test
    else:
        agent.stop()


def sides(*arguments: str, ready: Callable[[Agent], bool] = knows_itself) -> tuple[Any, Any]:
    """The fixtures ``ours`` and ``theirs``: agents as :func:`running` makes them."""

    @pytest.fixture(scope="module", name="ours")
    def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
        directory = tmp_path_factory.mktemp("ours")
        for agent in running(processes.lictor, directory, *arguments, ready=ready):
            begin_virtual_addresses(agent)
            yield agent

    @pytest.fixture(scope="module", name="theirs")
    def theirs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
        directory = tmp_path_factory.mktemp("theirs")
        yield from running(processes.consul, directory, *arguments, ready=ready)

    return ours, theirs
