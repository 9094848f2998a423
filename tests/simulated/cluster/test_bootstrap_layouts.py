"""Each usual way to start several servers gives one cluster, whatever fails meanwhile."""

import asyncio
import sys

import pytest
from support.polling import eventually
from support.simulated_cluster import simulated
from support.soak import SOAK, sample

from lictor.cli.commands.agent.consul_rules import with_join_rules

pytestmark = pytest.mark.slow

NAMES = ["s0", "s1", "s2"]
EXPECT = {"bootstrap_expect": 3}
DEV = {"dev": True}
QUIET = {"ports.grpc": -1, "ports.serf_wan": -1, "connect.enabled": False}


def joins(*names):
    return {"retry_join": list(names)}


LAYOUTS = {
    "first-expects": [EXPECT, joins("s0"), joins("s0")],
    "last-expects": [{}, joins("s0"), EXPECT | joins("s1")],
    "two-of-five-expect": [EXPECT | joins(*NAMES)] * 2 + [joins(*NAMES)] * 3,
    "replicas": [EXPECT | joins("all")] * 3,
    "first-bootstraps": [{"bootstrap": True}, joins("s0"), joins("s0")],
    "dev-chain": [DEV, DEV | joins("s0"), DEV | joins("s1")],
    "dev-ring": [DEV | joins("s1"), DEV | joins("s2"), DEV | joins("s0")],
    "dev-all-name-first": [DEV | joins("s0")] * 3,
    "dev-all-name-all": [DEV | {"start_join": NAMES}] * 3,
    "dev-replicas": [DEV | joins("all")] * 3,
    "dev-expects": [DEV | EXPECT | joins(*NAMES)] * 3,
    "dev-and-servers": [DEV | joins("s1"), joins("s0"), joins("s0")],
}
SEEDS = range(4 if SOAK else 1)


def prepare(cluster, layout):
    """The settings of each server."""
    cluster.expect(len(LAYOUTS[layout]), bootstrap_expect=None, retry_join=None, **QUIET)
    cluster.world.aliases["all"] = cluster.names
    return dict(zip(cluster.names, LAYOUTS[layout], strict=True))


async def form(cluster, layout):
    settings = prepare(cluster, layout)
    for name in cluster.names:
        await cluster.start(name, **settings[name])
    await until_united(cluster)


def cluster_ids(cluster):
    return {each.raft.configuration.cluster_id for each in cluster.servers.values()} - {0}


async def until_united(cluster):
    def all_vote():
        nodes = [each.raft for each in cluster.servers.values()]
        ids = {each.node_id for each in nodes}
        return all(set(each.configuration.voters) == ids for each in nodes)

    await eventually(all_vote, within=180)
    assert await cluster.status(await cluster.leader(), "PUT", "/v1/kv/k") == 200


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("layout", sample(LAYOUTS, 3))
@simulated()
async def test_one_cluster_forms_despite_partitions_and_restarts(cluster, world, layout, seed):
    settings, names, rng = prepare(cluster, layout), cluster.names, world.child_rng(layout)
    seen = set()
    for name in rng.sample(names * 2, 2 * len(names)):
        world.heal()
        world.partition(rng.sample(names, rng.choice([0, 0, 1, 2])))
        if name not in cluster.agents:
            await cluster.start(name, **settings[name])
        elif not (settings[name].get("dev") and seen):  # that would lose a voter's data
            await cluster.restart(name)
        await asyncio.sleep(rng.choice([0.01, 0.1, 0.3, 1, 8]))
        seen |= cluster_ids(cluster)
    world.heal()
    await until_united(cluster)
    assert len(seen | cluster_ids(cluster)) == 1


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("layout", sample(["first-expects", "dev-ring", "dev-replicas"], 2))
@simulated()
async def test_a_wiped_server_waits_in_a_partition_and_then_rejoins(cluster, world, layout, seed):
    await form(cluster, layout)
    before, wiped = cluster_ids(cluster), NAMES[seed % 3]
    cluster.wipe(wiped)
    world.partition([wiped])
    await cluster.restart(wiped)
    await asyncio.sleep(25)
    world.heal()
    await until_united(cluster)
    assert cluster_ids(cluster) == before


@pytest.mark.parametrize("seed", SEEDS)
@simulated()
async def test_wiped_servers_do_not_bootstrap_once_they_have_seen_a_survivor(cluster, world, seed):
    await form(cluster, "first-expects")
    before = cluster_ids(cluster)
    cluster.wipe("s0", "s1")
    await cluster.start("s0", **EXPECT, **joins("s2"))
    for name in ("s1", "new"):
        await cluster.start(name, **joins("s0", "s2"))
    await asyncio.sleep(10)
    world.partition(["s2"])
    await asyncio.sleep(30)
    assert cluster_ids(cluster) == before


@simulated()
async def test_spare_servers_do_not_let_both_sides_of_a_partition_bootstrap(cluster, world):
    cluster.expect(6, bootstrap_expect=None, retry_join=None, **QUIET)
    world.partition(["s0", "s3", "s4"])
    for name in cluster.names:
        await cluster.start(name, **joins(*NAMES), **(EXPECT if name in NAMES else {}))
    await asyncio.sleep(10)
    assert not cluster_ids(cluster)
    world.heal()
    await until_united(cluster)


@simulated()
async def test_servers_do_not_bootstrap_unless_one_is_told_to(cluster):
    cluster.expect(3, bootstrap_expect=None)
    for name in NAMES:
        await cluster.start(name)
    await asyncio.sleep(5)
    assert not cluster_ids(cluster)


@pytest.mark.parametrize(
    "settings",
    [joins("s0"), joins("gone") | {"bind_addr": "127.0.0.1"}, joins("gone") | {"bootstrap": True}],
)
@simulated()
async def test_a_dev_agent_with_no_other_to_wait_for_elects_itself(cluster, settings):
    await cluster.start("s0", **DEV, **QUIET, **settings)
    assert await cluster.status("s0", "PUT", "/v1/kv/k") == 200


@pytest.mark.parametrize(
    ("program", "late", "before"), [("lictor", 2, 0), ("lictor", 8, 1), ("consul", 30, 0)]
)
@simulated()
async def test_only_as_consul_a_dev_agent_waits_long_for_a_join_address(
    cluster, monkeypatch, program, late, before
):
    loaded = cluster.config
    monkeypatch.setattr(sys, "argv", [program])
    monkeypatch.setattr(cluster, "config", lambda *a, **k: with_join_rules(loaded(*a, **k)))
    await cluster.start("s0", **DEV, **QUIET, **joins("s1"))
    await asyncio.sleep(late)
    assert len(cluster_ids(cluster)) == before
    if not before:
        await cluster.start("s1", **DEV, **QUIET)
        await until_united(cluster)
    assert await cluster.status("s0", "PUT", "/v1/kv/k") == 200


@pytest.mark.parametrize("settings", [DEV, {"bootstrap_expect": 2}])
@simulated()
async def test_a_server_that_a_leader_has_just_added_does_not_bootstrap(
    cluster, settings, monkeypatch
):
    await cluster.start("s0", **DEV, **QUIET)
    raft = (await cluster.start("s1", **settings, **QUIET, **joins("s0"))).server.raft
    monkeypatch.setattr(raft, "refusal", lambda *_: "the leader's messages are late")
    await asyncio.sleep(3)
    assert raft.node_id in cluster.servers["s0"].raft.configuration.members
    assert not raft.configuration.members
