"""``lictor.testing``'s single agent."""

import asyncio
from contextlib import closing
from dataclasses import replace

import aiohttp
import pytest
from support.simulated_http import Connector

from lictor.raft.simulation.world import World
from lictor.registry.config import InvalidConfig
from lictor.registry.server.server import Server
from lictor.runtime.system import SystemNetwork, system_runtime
from lictor.testing import background_agent, running_agent


@pytest.mark.parametrize("settings", [{"no_such_setting": 1}, {"dns_config.only_passing": []}])
def test_a_bad_setting_is_refused_by_name(settings):
    (path,) = settings
    with pytest.raises(InvalidConfig, match=path.split(".")[-1]), background_agent(settings):
        pytest.fail("it started")


ACLS = {"acl.enabled": True, "acl.default_policy": "deny"}


def first_answers(settings, *paths):
    """The virtual seconds that an agent takes to start, and what it then answers."""

    async def story(runtime):
        began, connector = runtime.clock.now(), Connector(runtime.network)
        async with (
            running_agent(settings, runtime=runtime) as agent,
            aiohttp.ClientSession(agent.http_url, connector=connector) as client,
        ):
            found = [runtime.clock.now() - began]
            for path in paths:
                async with client.get(f"/v1/{path}", headers={"X-Consul-Token": "root"}) as answer:
                    assert answer.status == 200, path
                    found.append(await answer.json())
            return found

    async def on(host):
        return await host.spawn(story(host.runtime))

    with World(seed=1) as world:
        return world.run(on(world.host("a")), limit=60)


@pytest.mark.parametrize(
    "late",
    [
        "SetAuthority",
        "InitializeACL",
        "CopyPolicies",
        "SetAutopilot",
        "SetConfigEntry",
        "RegisterEntity",
    ],
)
def test_the_agent_has_what_its_leader_sets_up(monkeypatch, late):
    write, delayed = Server.write, []

    async def write_late(server, command, *arguments, **options):
        if type(command).__name__ == late:
            delayed.append(command)
            await asyncio.sleep(1.0)
        return await write(server, command, *arguments, **options)

    monkeypatch.setattr(Server, "write", write_late)
    settings = {
        **ACLS,
        "acl.tokens": {"initial_management": "root", "agent": "root"},
        "config_entries.bootstrap": [{"kind": "service-defaults", "name": "web"}],
    }
    _, roots, policies, health, entries, (own,) = first_answers(
        settings,
        "connect/ca/roots",
        "acl/policies",
        "operator/autopilot/health",
        "config/service-defaults",
        "health/service/consul",
    )
    assert delayed
    assert [len(each) for each in (roots["Roots"], policies, entries)] == [1, 2, 1]
    assert health["Healthy"]
    assert own["Node"]["TaggedAddresses"]


@pytest.mark.parametrize(
    "settings",
    [
        {},
        ACLS,
        {**ACLS, "primary_datacenter": "other"},
        {"connect.enabled": False},
        {"connect.ca_config": {"private_key": "not a key"}},
        {"server": False},
        {"limits.request_limits": {"mode": "enforcing", "read_rate": 0.01, "write_rate": 0.01}},
        {
            "config_entries.bootstrap": [  # a TCP service cannot be split
                {"kind": "service-splitter", "name": "web", "splits": [{"weight": 100}]}
            ]
        },
    ],
)
def test_the_start_does_not_wait_for_what_cannot_come(settings):
    (seconds,) = first_answers(settings)
    assert seconds < 0.5


class SlowLANGossip(SystemNetwork):
    """Binds the second UDP socket late: the first is that of the WAN pool."""

    bound = 0

    async def serve_datagrams(self, *arguments, **options):
        self.bound += 1
        await asyncio.sleep(0.3 if self.bound == 2 else 0)
        return await super().serve_datagrams(*arguments, **options)


@pytest.mark.slow
async def test_the_ca_initializes_while_gossip_is_still_starting():
    runtime = replace(system_runtime(batched_udp=False), network=SlowLANGossip())
    with closing(runtime.disk):
        async with (
            running_agent(runtime=runtime) as agent,
            aiohttp.ClientSession(agent.http_url) as client,
            client.get("/v1/agent/connect/ca/leaf/web") as response,
        ):
            assert response.status == 200
