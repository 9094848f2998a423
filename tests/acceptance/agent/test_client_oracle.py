"""Client agents side by side, ours and a real Consul's: what servers are asked, asked of these."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support import processes
from support.agent_pair import begin_virtual_addresses, running
from support.cases import http_cases_query, http_cases_txn, http_cases_ui
from support.cases.http_cases import STORIES as CORE_STORIES
from support.differential import Story, differences
from support.dns.responder import question
from support.dns_client import exchange, fits_alike
from support.dns_comparison import QUERIED_NAMES, TYPES, is_a_choice, normal, populate
from support.dns_deviations import is_intended
from support.processes import Agent

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]

OTHERWISE = {
    "/v1/connect/intentions/00000000-0000-0000-0000-000000000000": "404, as from a server",
    "/v1/health/service/x?dc=nope&passing=bogus": "the flag is refused before any call",
    "/v1/session/info/x?dc=nope": "the id is refused before any call",
    "/v1/session/renew/x?dc=nope": "the id is refused before any call",
    "/v1/session/destroy/x?dc=nope": "the id is refused before any call",
    "/v1/session/create?dc=nope": "the body is refused before any call",
}
"""Requests that are answered in another way than by Consul's client agents, and how."""


def sent_to_clients(story: Story) -> Story:
    steps = tuple(
        step
        for step in story.steps
        # a body that never comes is waited for, which the servers' own tests do
        if step.path not in OTHERWISE and "Content-Length" not in step.headers
    )
    return Story(story.name, steps, "the server's own record is written once or twice")


STORIES = [
    sent_to_clients(story)
    for story in (
        *CORE_STORIES,
        *http_cases_txn.STORIES,
        *http_cases_ui.STORIES,
        *(story for story in http_cases_query.STORIES if story.name.endswith("and deleted")),
    )
]


def client(make: Callable[..., Agent], directory: Path) -> Iterator[Agent]:
    """A client agent that has found its server."""
    server = make(directory / "server", name="server")
    server.start()
    try:
        join = f"-retry-join=127.0.0.1:{server.ports.serf_lan}"
        flags = ("-server=false", "-bootstrap-expect=0", join)
        started = running(make, directory / "client", *flags, ready=knows_both)
        agent = next(started)
        if make is processes.lictor:
            begin_virtual_addresses(agent)
        yield agent
        agent.kill()  # it would take ten seconds to leave
    finally:
        server.kill()


def knows_both(agent: Agent) -> bool:
    nodes = agent.get("/v1/catalog/nodes")
    return len(nodes) == 2 and all(node["TaggedAddresses"] for node in nodes)


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    yield from client(processes.lictor, tmp_path_factory.mktemp("ours"))


@pytest.fixture(scope="module")
def theirs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    yield from client(processes.consul, tmp_path_factory.mktemp("theirs"))


@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.name)
def test_requests_are_answered_as_by_consul(story: Story, ours: Agent, theirs: Agent) -> None:
    found = differences(story, ours.url, theirs.url)
    assert not found, "\n".join(found)


def test_names_are_answered_as_by_consul(ours: Agent, theirs: Agent) -> None:
    agents = (theirs, ours)
    for agent in agents:
        populate(agent)
    found = []
    for name, qtype, tcp in itertools.product(QUERIED_NAMES["defaults"], TYPES, (False, True)):
        packet = question(name, qtype)
        wires = [exchange(agent.ports.dns, packet, tcp=tcp) for agent in agents]
        if normal(theirs, wires[0]) == normal(ours, wires[1]) or is_intended(packet, *wires):
            continue
        if not (is_a_choice(name) and fits_alike(*wires, None)):
            found.append((name, qtype, tcp, normal(theirs, wires[0]), normal(ours, wires[1])))
    assert found == [], "\n".join(map(str, found[:10]))
