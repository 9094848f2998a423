"""The agent's own tokens: which one counts, and what is still there after a restart."""

from pathlib import Path

import msgspec
import pytest
from support.scenarios import run_by

from lictor.raft.simulation.world import World
from lictor.registry.agent.tokens import FILE, AgentTokens
from lictor.registry.config.security import ACLTokens
from lictor.registry.errors import NotFound

DATA = Path("/data")


@pytest.fixture
def disk():
    with World(seed=1) as world:
        yield world.host("a").disk


def test_the_default_token_is_the_fallback(disk):
    tokens = AgentTokens(ACLTokens(default="d"), disk)
    assert (tokens.agent, tokens.dns, tokens.recovery) == ("d", "d", "")
    tokens = AgentTokens(ACLTokens(default="d", agent="a", dns="n"), disk)
    assert (tokens.agent, tokens.dns, tokens.default) == ("a", "n", "d")


def run(work):
    with World(seed=1) as world:
        host = world.host("a")
        world.run(work(host.disk))


@run_by(run)
async def test_tokens_set_by_api_survive_a_restart_with_persistence(disk):
    tokens = AgentTokens(ACLTokens(default="configured"), disk, DATA)
    await tokens.change("acl_token", "set")
    await tokens.change("agent_recovery", "r")
    await tokens.change("replication", "")
    kept = msgspec.json.decode(disk.read(DATA / FILE))
    assert kept == {"default": "set", "agent_master": "r"}  # as Consul has it
    again = AgentTokens(ACLTokens(default="configured"), disk, DATA)
    assert (again.default, again.recovery) == ("set", "r")
    again.apply_config(ACLTokens(default="other"))
    assert again.default == "set"


@run_by(run)
async def test_a_reload_overrides_tokens_that_are_not_persisted(disk):
    tokens = AgentTokens(ACLTokens(default="one"), disk)
    received = []
    tokens.listeners.append(received.append)
    await tokens.change("default", "set")
    tokens.apply_config(ACLTokens(default="two"))
    assert tokens.default == "two"
    assert received == ["default", "default"]
    with pytest.raises(NotFound, match='Token "bogus" is unknown'):
        await tokens.change("bogus", "x")
