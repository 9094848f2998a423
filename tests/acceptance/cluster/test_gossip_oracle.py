"""Events, coordinates, keys and members beside a real Consul: the same answers."""

from __future__ import annotations

import json

import pytest
from support import processes
from support.agent_pair import running
from support.cases.gossip_cases import COORDINATES, ENCRYPTED, KEY, PLACED, PLAIN
from support.differential import OWN_NODE, Step, Story, ask, differences
from support.polling import attempts

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]

MAKERS = {"ours": processes.lictor, "theirs": processes.consul}


@pytest.fixture(scope="module")
def agents(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory):
    """Both agents' URLs, made with the flags given."""
    started = [
        running(make, tmp_path_factory.mktemp(name), *request.param)
        for name, make in MAKERS.items()
    ]
    yield [next(each).url for each in started]
    for each in started:
        assert next(each, None) is None


@pytest.mark.parametrize("agents", [()], indirect=True, ids=["plain"])
@pytest.mark.parametrize("story", PLAIN, ids=lambda story: story.name)
def test_answers_as_consul_does(story: Story, agents: list[str]) -> None:
    found = differences(story, *agents)
    assert not found, "\n".join(found)


@pytest.mark.parametrize("agents", [()], indirect=True, ids=["plain"])
def test_answers_are_sorted_by_distance_as_by_consul(agents: list[str]) -> None:
    # Each agent sends this coordinate itself, but at a random time, which would change the order.
    own = {"Node": OWN_NODE, "Coord": {"Vec": [0] * 8, "Error": 1.5, "Height": 1e-05}}
    for url in agents:
        assert (
            ask(url, Step("PUT", "/v1/coordinate/update", json.dumps(own).encode())).status == 200
        )
    first, *others = PLACED
    assert differences(first, *agents) == []
    for _ in attempts("coordinates to be written", seconds=20):
        written = [
            ask(url, Step("GET", "/v1/coordinate/node/c-far?segment=c-seg")) for url in agents
        ]
        if all(each.status == 200 for each in written):
            break
    for story in others:
        found = differences(story, *agents)
        assert not found, "\n".join(found)


@pytest.mark.parametrize("agents", [(f"-encrypt={KEY}",)], indirect=True, ids=["encrypted"])
@pytest.mark.parametrize("story", ENCRYPTED, ids=lambda story: story.name)
def test_keyring_operations_match_consul(story: Story, agents: list[str]) -> None:
    found = differences(story, *agents)
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "agents", [("-hcl=disable_coordinates = true",)], indirect=True, ids=["nowhere"]
)
def test_coordinates_can_be_disabled(agents: list[str]) -> None:
    for story in COORDINATES:
        # what is wrong with a request's options is said first here, and never by Consul
        steps = [
            each
            for each in story.steps
            if "index=x" not in each.path and "consistent" not in each.path
        ]
        found = differences(Story(story.name, tuple(steps)), *agents)
        assert not found, "\n".join(found)
