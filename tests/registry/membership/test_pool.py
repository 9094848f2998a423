"""The shipped pool, driver and all, in a simulated world."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from support.mentions import Mentions
from support.scenarios import in_world

from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.driver import MAX_STREAMS
from lictor.registry.membership.effects import ExchangeStates
from lictor.registry.membership.errors import JoinFailed, UnknownMember
from lictor.registry.membership.events import MemberEvent, UserEvent
from lictor.registry.membership.keyring import Keyring
from lictor.registry.membership.metrics import MembershipMetrics
from lictor.registry.membership.pool import Pool

KEY = b"k" * 32
FILE = Path("serf/local.keyring")


class GossipPools:
    def __init__(self, world, size, *, key=None):
        self.world = world
        self.events = {}
        self.registries = {}
        self.pools = {}
        for number in range(size):
            self.make(f"n{number}", key)

    def make(self, name, key=None, **options):
        host = self.world.host(name)
        self.events[name] = []
        self.registries[name] = CollectorRegistry()
        self.pools[name] = Pool(
            PoolConfig(),
            host.runtime,
            name=name,
            tags={"role": "node"},
            keyring=Keyring([key]) if key else None,
            address=host.address,
            port=8301,
            events=self.events[name].append,
            metrics=MembershipMetrics(self.registries[name]),
            snapshot_path=Path("serf/local.members"),
            **options,
        )

    async def on(self, name, work):
        return await self.world.host(name).spawn(work)

    async def form(self):
        first = next(iter(self.pools.values()))
        for name, pool in self.pools.items():
            await self.on(name, pool.start())
            if pool is not first:
                assert await self.on(name, pool.join([first.address[0]])) == 1
        await self.world.hosts["n0"].clock.sleep(3)

    def statuses(self, name):
        return {member.name: str(member.status) for member in self.pools[name].members()}


@asynccontextmanager
async def formed(world, size, **options):
    cluster = GossipPools(world, size, **options)
    await cluster.form()
    yield cluster
    for name, pool in cluster.pools.items():
        await cluster.on(name, pool.close())


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
@in_world(seed=1)
async def test_a_pool_forms_talks_and_sees_a_member_leave(world, *, key):
    async with formed(world, 4, key=key) as cluster:
        assert cluster.statuses("n3") == {f"n{number}": "alive" for number in range(4)}
        cluster.pools["n1"].user_event("deploy", b"1")
        answers = await cluster.on("n2", cluster.pools["n2"].query("up", ack=True))
        assert answers.acks == ("n0", "n1", "n2", "n3")
        for events in cluster.events.values():
            assert [each.name for each in events if isinstance(each, UserEvent)] == ["deploy"]
        await cluster.on("n3", cluster.pools["n3"].leave())
        assert cluster.statuses("n0")["n3"] == "left"
        assert cluster.pools["n0"].stats()["encrypted"] == str(key is not None).lower()


@in_world(seed=2)
async def test_a_host_that_crashes_has_failed_and_is_back_when_it_starts_again(world):
    async with formed(world, 4) as cluster:
        world.crash("n2")
        await world.hosts["n0"].clock.sleep(40)
        assert cluster.statuses("n0")["n2"] == "failed"
        await cluster.on("n0", cluster.pools["n0"].force_leave("n2"))
        assert cluster.statuses("n0")["n2"] == "left"
        cluster.make("n2")
        await cluster.on("n2", cluster.pools["n2"].start())
        await cluster.on("n2", cluster.pools["n2"].join([cluster.pools["n1"].address[0]]))
        await world.hosts["n0"].clock.sleep(5)
        for name in cluster.pools:
            assert set(cluster.statuses(name).values()) == {"alive"}


@in_world(seed=1)
async def test_a_member_reports_a_failed_keyring_write(world):
    cluster = GossipPools(world, 0)
    for name in ("n0", "n1"):
        cluster.make(name, KEY, keyring_path=FILE)
    await cluster.form()
    disk = world.hosts["n1"].disk
    disk.fill()
    install = cluster.pools["n0"].install_key
    refused = await cluster.on("n0", install(b"o" * 32))
    assert (refused.failure(), set(refused.messages)) == (Mentions("1 of 2"), {"n1"})
    disk.fill(free=1_000_000)
    again = await cluster.on("n0", install(b"o" * 32))
    assert again.failure() is None
    for host in world.hosts.values():
        assert Keyring.load(host.disk.read(FILE)).keys == (KEY, b"o" * 32)


@in_world(seed=1)
async def test_idle_connections_do_not_block_joins(world):
    async with formed(world, 2) as cluster:
        outsider = world.host("outsider").runtime.network
        address = cluster.pools["n0"].address

        async def crowd():
            for _ in range(2 * MAX_STREAMS):
                await outsider.connect_stream(asyncio.Protocol, *address, timeout=5)

        await cluster.on("outsider", crowd())
        cluster.make("late")
        await cluster.on("late", cluster.pools["late"].start())
        assert await cluster.on("late", cluster.pools["late"].join([address[0]])) == 1
        driver = cluster.pools["n0"]._driver
        count = cluster.registries["n0"].get_sample_value
        exchanges = ("lictor_membership_streams_total", {"pool": "lan", "outcome": "done"})
        before = count(*exchanges) or 0
        driver._perform(ExchangeStates(cluster.pools["n1"].address, "n1"))
        await world.hosts["n0"].clock.sleep(1)
        assert count(*exchanges) > before


@in_world(seed=3)
async def test_pools_with_different_keys_cannot_communicate(world):
    async with formed(world, 2, key=KEY) as cluster:
        cluster.make("outsider", b"x" * 32)
        outsider = cluster.pools["outsider"]
        await cluster.on("outsider", outsider.start())
        with pytest.raises(JoinFailed):
            await cluster.on("outsider", outsider.join([cluster.pools["n0"].address[0]]))
        assert set(cluster.statuses("n0")) == {"n0", "n1"}
        dropped = cluster.registries["n0"].get_sample_value(
            "lictor_membership_dropped_total", {"pool": "lan", "reason": "no key fits"}
        )
        assert dropped == 1


@in_world(seed=4)
async def test_errors_have_consuls_texts(world):
    async with formed(world, 1) as cluster:
        pool = cluster.pools["n0"]
        host = pool.address[0]
        closed_address = f"{host}:9"
        with pytest.raises(JoinFailed) as refused:
            await cluster.on("n0", pool.join([closed_address]))
        assert str(refused.value) == (Mentions(f"{closed_address} ... connection refused"))
        with pytest.raises(UnknownMember, match='no member "x"'):
            await cluster.on("n0", pool.force_leave("x"))
        assert any(isinstance(event, MemberEvent) for event in cluster.events["n0"])


async def restarted(cluster, name, **options):
    """``name`` starts again, and knows no address but what is on its disk."""
    cluster.make(name, **options)
    await cluster.on(name, cluster.pools[name].start())


@in_world(seed=5)
async def test_an_agent_that_crashed_finds_its_pool_again_by_itself(world):
    async with formed(world, 4) as cluster:
        cluster.pools["n2"].user_event("before")
        await world.hosts["n0"].clock.sleep(5)
        world.crash("n2")
        await world.hosts["n0"].clock.sleep(40)
        assert cluster.statuses("n0")["n2"] == "failed"
        await restarted(cluster, "n2")
        await world.hosts["n0"].clock.sleep(10)
        for name in cluster.pools:
            assert set(cluster.statuses(name).values()) == {"alive"}
        cluster.pools["n0"].user_event("after")
        await world.hosts["n0"].clock.sleep(5)
        received = [each.name for each in cluster.events["n2"] if isinstance(each, UserEvent)]
        assert received == ["after"]


@in_world(seed=6)
async def test_a_pool_reforms_after_all_members_crash(world):
    async with formed(world, 3) as cluster:
        await world.hosts["n0"].clock.sleep(5)
        for name in cluster.pools:
            world.crash(name)
        for name in list(cluster.pools):
            await restarted(cluster, name)
            await world.hosts["n0"].clock.sleep(100)
        for name in cluster.pools:
            assert cluster.statuses(name) == dict.fromkeys(cluster.pools, "alive")


@pytest.mark.parametrize("rejoin", [False, True], ids=["stays away", "rejoin_after_leave"])
@in_world(seed=7)
async def test_an_agent_that_left_rejoins_only_with_rejoin_after_leave(world, *, rejoin):
    async with formed(world, 3) as cluster:
        await cluster.on("n2", cluster.pools["n2"].leave())
        await restarted(cluster, "n2", rejoin_after_leave=rejoin)
        await world.hosts["n0"].clock.sleep(60)
        assert cluster.statuses("n0")["n2"] == ("alive" if rejoin else "left")
        assert len(cluster.statuses("n2")) == (3 if rejoin else 1)


@pytest.mark.slow
@in_world(seed=8)
async def test_a_member_that_is_away_for_long_is_found_again_by_the_others(world):
    async with formed(world, 4) as cluster:
        world.crash("n3")
        await world.hosts["n0"].clock.sleep(600)
        assert cluster.statuses("n0")["n3"] == "failed"
        world.hosts["n3"].runtime.disk.remove(Path("serf/local.members"))
        await restarted(cluster, "n3")
        await world.hosts["n0"].clock.sleep(300)
        assert set(cluster.statuses("n3")) == set(cluster.pools)
        assert set(cluster.statuses("n0").values()) == {"alive"}
