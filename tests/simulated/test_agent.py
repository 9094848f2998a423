"""The shipped agent, whole, in a simulated world: minutes of its life in milliseconds of ours."""

import asyncio
import json

import pytest
from support.network_client import Exchange
from support.simulated_agent import HTTP, Client, config_of, living, started

from lictor.cli.daemon.watch_handlers import Watches
from lictor.raft.simulation.world import World
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.errors import RegistryError


async def a_day(world):
    """A service comes, is healthy, falls silent, and comes back."""
    seen = []
    async with living(world) as (_, _, client):
        service = {"Name": "web", "Port": 80, "Check": {"TTL": "30s", "Status": "passing"}}
        assert await client.http(
            "PUT", "/v1/agent/service/register", json.dumps(service).encode()
        ) == (200, b"")
        for _ in range(2):
            seen.append(len((await client.dns("web.service.consul")).rr))
            await asyncio.sleep(45.0)  # past the TTL, and nobody reported
            seen.append(len((await client.dns("web.service.consul")).rr))
            await client.http("PUT", "/v1/agent/check/pass/service:web")
            await asyncio.sleep(1.0)
    return seen


def test_a_silent_check_takes_its_service_out_of_dns_in_virtual_time():
    with World(seed=1) as world:
        assert world.run(a_day(world)) == [1, 0, 1, 0]
        assert world.now > 90.0


def test_the_same_seed_gives_the_same_day():
    digests = []
    for _ in range(2):
        with World(seed=7) as world:
            world.run(a_day(world))
            digests.append(world.digest)
    assert digests[0] == digests[1]


def test_a_reload_applies_every_setting_that_it_reports():
    async def story(world):
        async with living(world) as (host, agent, client):
            entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
            config = config_of(
                host,
                **{"config_entries.bootstrap": [entry], "limits.http_max_conns_per_client": 1},
                node_meta={"rack": "7"},
            )
            await agent.apply_config(config)
            await asyncio.sleep(1.0)
            status, _ = await client.http("GET", "/v1/config/service-defaults/web")
            assert status == 200
            _, body = await client.http("GET", "/v1/agent/self")
            assert json.loads(body)["Meta"] == {
                "consul-network-segment": "",
                "consul-version": "1.22.0",
                "rack": "7",
            }
            idle = await client.network.connect_stream(Exchange, client.address, HTTP, timeout=5.0)
            with pytest.raises((OSError, AssertionError)):
                await client.http("GET", "/v1/status/leader")
            idle[0].close()

    with World(seed=1) as world:
        world.run(story(world))


def test_a_reload_that_is_refused_leaves_the_watches_alone(monkeypatch):
    started_watches = []
    monkeypatch.setattr(
        Watches, "start", lambda _, watches, *rest, **more: started_watches.append(len(watches))
    )

    async def story(world):
        async with living(world) as (host, agent, _):
            watches = [{"type": "nodes", "args": ["cat"]}]
            tag = {"name": "web", "tagged_addresses": {"lan_ipv4": {"address": "::1", "port": 1}}}
            with pytest.raises(RegistryError):
                await agent.apply_config(config_of(host, watches=watches, services=[tag]))
            assert not started_watches
            await agent.apply_config(config_of(host, watches=watches))
            assert started_watches == [1]

    with World(seed=1) as world:
        world.run(story(world))


def test_of_two_reloads_at_once_the_later_counts(monkeypatch):
    async def story(world):
        host = world.host("a")
        waits, racks = iter((1.0, 0.0)), iter("12")
        apply_config = AgentFacade.apply_config

        async def slowly(self, config):
            await asyncio.sleep(next(waits))  # for the disk
            await apply_config(self, config)

        monkeypatch.setattr(AgentFacade, "apply_config", slowly)
        agent = await started(
            host, read_config=lambda: config_of(host, node_meta={"rack": next(racks)})
        )
        await asyncio.gather(*(host.spawn(agent.host.reload_config()) for _ in range(2)))
        assert agent.config.node_meta == {"rack": "2"}
        await host.spawn(agent.close())

    with World(seed=1) as world:
        world.run(story(world))


async def a_crash(world, writes):
    host = world.host("a")
    await started(host)
    client = Client(world, host.address)
    acknowledged = {}

    async def write(number):
        value = f"value {number}".encode()
        try:
            status, body = await client.http("PUT", f"/v1/kv/k{number}", value)
        except (OSError, AssertionError):
            return  # nobody promised anything
        if (status, body) == (200, b"true"):
            acknowledged[number] = value

    writers = [asyncio.ensure_future(write(number)) for number in range(writes)]
    await asyncio.sleep(world.rng.uniform(0.001, 0.03))
    world.crash(host)
    await asyncio.gather(*writers)
    agent = await started(host)
    for number, value in acknowledged.items():
        assert await client.http("GET", f"/v1/kv/k{number}?raw") == (200, value)
    await agent.close()
    return len(acknowledged)


@pytest.mark.slow
def test_what_was_acknowledged_survives_a_crash_at_any_moment():
    kept = []
    for seed in range(12):
        with World(seed=seed) as world:
            kept.append(world.run(a_crash(world, writes=40)))
    assert any(0 < count < 40 for count in kept)  # the crash fell into the middle of it


def test_a_full_disk_refuses_writes_and_keeps_answering():
    async def story(world):
        async with living(world) as (host, agent, client):
            assert (await client.http("PUT", "/v1/kv/a", b"1"))[1] == b"true"
            host.disk.failure = OSError(5, "input/output error")
            status, _ = await client.http("PUT", "/v1/kv/a", b"2")
            assert status == 500
            assert isinstance(await agent.failed, Exception)
            host.disk.failure = None

    with World(seed=3) as world:
        world.run(story(world))
