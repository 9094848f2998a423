"""The operator's API and CLI beside a real Consul."""

from __future__ import annotations

import subprocess
from typing import Any

import pytest
from support import processes
from support.agent_pair import knows_itself, sides
from support.cases.operator_cases import STORIES
from support.cli_output import verdict
from support.differential import Masks, Step, Story, ask, differences
from support.polling import wait_for
from support.processes import Agent
from support.todays_consul import as_in_1_8, as_printed_by_1_8

pytestmark = pytest.mark.slow


def is_well(agent: Agent) -> bool:
    """Whether it knows itself, and its leader has looked after the servers."""
    return (
        knows_itself(agent)
        and ask(agent.url, Step("GET", "/v1/operator/autopilot/health")).status == 200
    )


ours, theirs = sides(ready=is_well)


@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.name)
def test_answers_as_consul_does(story: Story, ours: Agent, theirs: Agent) -> None:
    if story.name == "autopilot-health":  # earlier stories set thresholds that no server meets
        wait_for("healthy servers", lambda: is_well(ours) and is_well(theirs))
    found = differences(story, ours.url, theirs.url)
    assert not found, "\n".join(found)


def names(value: Any) -> Any:
    """All names in ``value`` in their order; of a list those of its first part."""
    if isinstance(value, dict):
        return [(name, names(part)) for name, part in value.items()]
    return names(value[0]) if isinstance(value, list) and value else None


def test_agent_self_matches_consuls(ours: Agent, theirs: Agent) -> None:
    reply = [agent.get("/v1/agent/self") for agent in (ours, theirs)]
    assert names(as_in_1_8(reply[0])) == names(reply[1])
    assert all(one["DebugConfig"]["NodeID"] == one["Config"]["NodeID"] for one in reply)


def test_agent_host_has_consuls_sections_with_some_of_their_fields(ours, theirs):
    found, expected = (dict(names(agent.get("/v1/agent/host"))) for agent in (ours, theirs))
    assert list(found) == list(expected)
    for section in ("Memory", "CPU", "Host", "Disk"):
        assert set() < set(found[section]) <= set(expected[section]), section


COMMANDS = [
    ["raft", "list-peers"],
    ["raft", "list-peers", "-stale"],
    ["raft", "remove-peer"],
    ["raft", "remove-peer", "-id=x"],
    ["raft", "remove-peer", "-address=1.2.3.4:5"],
    ["raft", "remove-peer", "-id=x", "-address=y"],
    ["autopilot", "get-config"],
    ["autopilot", "set-config", "-min-quorum=3", "-last-contact-threshold=300ms"],
    ["autopilot", "set-config", "-cleanup-dead-servers=false", "-max-trailing-logs=9"],
    ["autopilot", "set-config", "-server-stabilization-time=1h", "-redundancy-zone-tag=z"],
    ["autopilot", "set-config", "-disable-upgrade-migration", "-upgrade-version-tag=v"],
    ["autopilot", "get-config"],
    ["autopilot", "set-config"],
]


def outcome_of(command: list[str], url: str, arguments: list[str]) -> tuple[int, list[str], str]:
    """Exit code, output and complaint; columns are as wide as addresses are long."""
    line = [*command, "operator", *arguments, f"-http-addr={url}"]
    done = subprocess.run(line, capture_output=True, text=True, timeout=30, check=False)
    masks = Masks(free_indexes=True)
    printed = as_printed_by_1_8(done.stdout)
    lines = [" ".join(masks.text(line).split()) for line in printed.splitlines()]
    return done.returncode, lines, verdict(done.stderr.encode())


def test_operator_command_output_matches_consul(ours: Agent, theirs: Agent) -> None:
    binary = processes.consul_binary()
    assert binary is not None
    for arguments in COMMANDS:
        expected = outcome_of([binary], theirs.url, arguments)
        assert outcome_of(processes.lictor_command(), ours.url, arguments) == expected, arguments
