"""The shipped agent, whole, in a simulated world: minutes of its life in milliseconds of ours."""

import asyncio
from itertools import compress

import msgspec
import pytest
from support.simulated_cluster import simulate, simulated

from lictor.daemon.watch_handlers import Watches
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.errors import RegistryError


async def a_day(cluster):
    """A service comes, is healthy, falls silent, and comes back."""
    seen = []
    await cluster.form(1)
    service = {"Name": "web", "Port": 80, "Check": {"TTL": "30s", "Status": "passing"}}
    assert await cluster.request("s0", "PUT", "/v1/agent/service/register", service) == (
        200,
        b"",
    )
    for _ in range(2):
        seen.append(len((await cluster.dns("s0", "web.service.consul")).rr))
        await asyncio.sleep(45.0)  # past the TTL, and nobody reported
        seen.append(len((await cluster.dns("s0", "web.service.consul")).rr))
        await cluster.request("s0", "PUT", "/v1/agent/check/pass/service:web")
        await asyncio.sleep(1.0)
    return seen, cluster.world.now, cluster.world.digest


def test_a_silent_check_takes_its_service_out_of_dns_in_virtual_time():
    seen, seconds, _ = simulate(a_day)
    assert seen == [1, 0, 1, 0]
    assert seconds > 90.0


def test_the_same_seed_gives_the_same_run():
    assert simulate(a_day, seed=7) == simulate(a_day, seed=7)


@simulated(1)
async def test_a_reload_warns_of_a_setting_that_needs_a_restart(cluster):
    changed = {}
    hooks = {"read_config": lambda: msgspec.structs.replace(agent.config, **changed)}
    agent = await cluster.start_client("c", hooks=hooks)

    async def warnings():
        response = await cluster.response("c", "PUT", "/v1/agent/reload")
        return response.headers.get("x-lictor-warnings", "")

    changed["alt_domain"] = "example."
    assert "alt_domain" in await warnings()
    changed.clear()
    assert not await warnings()


@simulated(1)
async def test_a_reload_applies_every_setting_that_it_reports(cluster, world):
    agent = cluster.agents["s0"]
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    config = cluster.config(
        "s0",
        **{"config_entries.bootstrap": [entry], "limits.http_max_conns_per_client": 1},
        node_meta={"rack": "7"},
    )
    await agent.apply_config(config)
    await asyncio.sleep(1.0)
    assert await cluster.status("s0", "GET", "/v1/config/service-defaults/web") == 200
    assert (await cluster.get("s0", "/v1/agent/self"))["Meta"] == {
        "consul-network-segment": "",
        "consul-version": "1.22.0",
        "rack": "7",
    }
    idle = await cluster.connect("s0")
    assert await cluster.status("s0", "GET", "/v1/catalog/nodes") == 429
    idle[0].close()


@simulated()
async def test_a_reload_that_is_refused_leaves_the_watches_alone(cluster, world, monkeypatch):
    started_watches = []
    monkeypatch.setattr(
        Watches, "start", lambda _, watches, *rest, **more: started_watches.append(len(watches))
    )
    await cluster.form(1)
    agent = cluster.agents["s0"]
    watches = [{"type": "nodes", "args": ["cat"]}]
    tag = {"name": "web", "tagged_addresses": {"lan_ipv4": {"address": "::1", "port": 1}}}
    with pytest.raises(RegistryError):
        await agent.apply_config(cluster.config("s0", watches=watches, services=[tag]))
    assert not started_watches
    await agent.apply_config(cluster.config("s0", watches=watches))
    assert started_watches == [1]


@simulated()
async def test_a_reload_keeps_the_record_of_delivered_events(cluster, monkeypatch):
    holders = []
    monkeypatch.setattr(Watches, "start", lambda holder, _: holders.append(holder))
    await cluster.form(1)
    for program in ("cat", "tee"):
        watches = [{"type": "event", "args": [program]}]
        await cluster.agents["s0"].apply_config(cluster.config("s0", watches=watches))
    assert holders[0] is holders[1]


@simulated()
async def test_of_two_reloads_at_once_the_later_counts(cluster, world, monkeypatch):
    host = world.host("s0")
    waits, racks = iter((1.0, 0.0)), iter("12")
    apply_config = AgentFacade.apply_config

    async def slowly(self, config):
        await asyncio.sleep(next(waits))  # for the disk
        await apply_config(self, config)

    monkeypatch.setattr(AgentFacade, "apply_config", slowly)
    hooks = {"read_config": lambda: cluster.config("s0", node_meta={"rack": next(racks)})}
    agent = await cluster.start("s0", hooks=hooks, bootstrap=True)
    await asyncio.gather(*(host.spawn(agent.host.reload_config()) for _ in range(2)))
    assert agent.config.node_meta == {"rack": "2"}


async def a_crash(cluster):
    """How many of 40 concurrent writes were acknowledged before it."""
    await cluster.start("s0", bootstrap=True)
    values = {f"k{number}": b"value %d" % number for number in range(40)}
    writing = asyncio.gather(*(cluster.writes("s0", *each) for each in values.items()))
    await asyncio.sleep(cluster.world.rng.uniform(0.001, 0.007))  # about what the writes take
    cluster.crash("s0")
    acknowledged = list(compress(values, await writing))
    await cluster.restart("s0")
    for key in acknowledged:
        assert await cluster.request("s0", "GET", f"/v1/kv/{key}?raw") == (200, values[key])
    return len(acknowledged)


@pytest.mark.slow
def test_acknowledged_writes_survive_a_crash_at_any_moment():
    kept = [simulate(a_crash, seed=seed) for seed in range(12)]
    assert any(0 < count < 40 for count in kept)  # the crash fell into the middle of it


@simulated(1, seed=3)
async def test_a_full_disk_refuses_writes_and_keeps_answering(cluster, world):
    host = world.host("s0")
    agent = cluster.agents["s0"]
    assert (await cluster.request("s0", "PUT", "/v1/kv/a", b"1"))[1] == b"true"
    host.disk.failure = OSError(5, "input/output error")
    assert await cluster.status("s0", "PUT", "/v1/kv/a", b"2") == 500
    assert isinstance(await agent.failed, Exception)
    host.disk.failure = None
