"""A client agent's cached answers are never staler than the read's consistency mode allows."""

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support import catalog

from lictor.registry.agent.cache import Cache
from lictor.registry.client import server_connection, subscriptions
from lictor.registry.errors import NoLeader, NoToken, RegistryError
from lictor.registry.model.commands.acl import DeleteToken, SetToken
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.rpc.codec import question_of

from .scenario import play, value, warm, with_client

SECRET = "11111111-1111-1111-1111-111111111111"


@with_client()
async def test_a_read_sees_every_change_that_was_made_before_it_began(cluster, client):
    cluster.put("a", b"0")
    await warm(client)
    for number in range(1, 200):
        cluster.put("a", b"%d" % number)
        assert await value(client) == b"%d" % number


@with_client()
async def test_a_read_sees_every_change_before_it_while_others_are_on_their_way(cluster, client):
    pause = lambda: asyncio.sleep(cluster.world.rng.uniform(0.0, 0.003))  # noqa: E731
    newest = 0

    async def change():
        nonlocal newest
        while True:
            newest += 1
            cluster.put("a", b"%d" % newest)
            await pause()

    cluster.put("a", b"0")
    await warm(client)
    changing = asyncio.ensure_future(change())
    for _ in range(300):
        await pause()
        before = newest
        assert int(await value(client)) >= before
    changing.cancel()


@with_client()
async def test_a_cached_answer_is_current_once_confirmed(cluster, client):
    pause = lambda: asyncio.sleep(cluster.world.rng.uniform(0.0, 0.003))  # noqa: E731
    cluster.put("a", b"0")
    await warm(client)
    held = None
    newest = 0
    confirmed = 0

    async def change():
        nonlocal newest
        while True:
            await pause()
            newest += 1
            cluster.put("a", b"%d" % newest)

    async def hold():
        nonlocal held
        while True:
            held = await client.read(ReadKey("a"), mode="stale")
            await asyncio.sleep(0.0001)

    others = [asyncio.ensure_future(change()), asyncio.ensure_future(hold())]
    for _ in range(300):
        await pause()
        before = newest
        await client.confirm()
        if held.live:
            confirmed += 1
            assert int(held.value.value) >= before
    for other in others:
        other.cancel()
    assert confirmed > 100


@with_client()
async def test_a_fence_waits_for_a_lagging_follower_and_its_watches(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    cluster.servers["s1"].lags = True
    cluster.put("a", b"2")
    assert await value(client, mode="stale") == b"1"
    assert await value(client) == b"2"


@with_client()
async def test_readers_at_the_same_time_share_a_fence(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    before = client.uplink.fences
    await asyncio.gather(*(value(client) for _ in range(500)))
    assert client.uplink.fences - before == 1


@with_client()
async def test_a_reader_does_not_share_a_fence_that_was_sent_before_it_came(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    before = client.uplink.fences
    readers = []
    for _ in range(4):
        readers.append(asyncio.ensure_future(value(client)))
        await asyncio.sleep(0.0001)
    await asyncio.gather(*readers)
    assert client.uplink.fences - before == 2


@with_client()
async def test_a_late_reply_to_an_earlier_fence_confirms_no_doubtful_copy(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    begun = client.copies.begun
    cluster.put("a", b"2")
    await asyncio.sleep(0.1)
    client.copies.prove(begun, as_of=1000)
    client.copies.prove(begun, as_of=0)
    assert client.copies.is_unconfirmed(ReadKey("a"))


@with_client()
async def test_the_staleness_of_a_copy_is_known_and_bounded(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    server = cluster.servers["s1"]
    seen = []
    for _ in range(10):
        await asyncio.sleep(0.7)
        assert await value(client, mode="stale") == b"1"
        seen.append(client.last_contact)
    assert max(seen) < server_connection.PING_INTERVAL + 0.1
    assert client.known_leader
    server.leader = False
    await asyncio.sleep(2 * server_connection.PING_INTERVAL)
    assert await value(client, mode="stale") == b"1"
    assert not client.known_leader
    assert 1.5 <= client.last_contact < 1.5 + server_connection.PING_INTERVAL + 0.1
    cluster.world.crash(server.host)
    await asyncio.sleep(server_connection.MAX_UNCONFIRMED + 2 * server_connection.PING_INTERVAL)
    assert not client.may_be_stale()
    with pytest.raises(NoLeader):
        await value(client, mode="stale")
    assert len(client.copies) == 0


@with_client()
async def test_the_cache_outlives_the_servers_and_knows_how_old_it_is(cluster, client):
    cache = Cache(client, cluster.world.host("client").runtime)
    cluster.put("a", b"1")
    assert not (await cache.get(ReadKey("a"))).hit
    await asyncio.sleep(0.1)
    assert cluster.watches == 1
    await asyncio.sleep(2 * subscriptions.IDLE_TIMEOUT)
    found = await cache.get(ReadKey("a"))
    assert (found.hit, found.age, cluster.watches) == (True, 0.0, 1)
    server = cluster.servers["s1"]
    cluster.world.crash(server.host)
    began = cluster.world.now
    for _ in range(5):
        await asyncio.sleep(4.0)
        found = await cache.get(ReadKey("a"))
        assert found.answer.value.value == b"1"
        assert 0.0 <= found.age - (cluster.world.now - began) <= 1.1  # since the last ping
    cluster.put("a", b"2")
    await server.serve()
    await asyncio.sleep(20.0)
    found = await cache.get(ReadKey("a"))
    assert (found.answer.value.value, found.age) == (b"2", 0.0)
    await cache.close()


@with_client()
async def test_the_cache_has_nothing_for_a_token_that_was_deleted(cluster, client):
    [server] = cluster.servers.values()
    server.scoped_question = lambda call: WithToken(question_of(call), call.secret)
    token = catalog.token(secret_id=SECRET)
    cluster.apply(SetToken(token))
    cluster.put("a", b"1")
    cache = Cache(client, cluster.world.host("client").runtime)
    for _ in range(2):
        assert (await cache.get(WithToken(ReadKey("a"), SECRET))).answer.value.value == b"1"
    cluster.apply(DeleteToken(token.accessor_id))
    await asyncio.sleep(0.1)
    with pytest.raises(NoToken):
        await cache.get(WithToken(ReadKey("a"), SECRET))
    await cache.close()


@with_client()
async def test_a_server_without_a_leader_confirms_nothing(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    cluster.servers["s1"].leader = False
    with pytest.raises(NoLeader, match="rpc error making call: No cluster leader"):
        await value(client)


@with_client("s1", "s2")
async def test_a_fence_on_an_abandoned_connection_confirms_nothing(cluster, client):
    cluster.put("a", b"old")
    await warm(client)
    attached = next(s for s in cluster.servers.values() if s.watches.count)
    other = next(s for s in cluster.servers.values() if s is not attached)
    other.lags, attached.pace = True, 1.0
    attached.callees[0].pause_writing()  # so that it does not report the change by itself
    cluster.put("a", b"new")
    reading = asyncio.ensure_future(value(client))
    await asyncio.sleep(0.1)
    while not other.watches.count:
        await client.uplink.rebalance()
        await asyncio.sleep(0.01)
    assert await reading == b"new"


class FaultScenario:
    """Servers that lag, crash and are left, and a client that follows one key through it."""

    def __init__(self, cluster, client):
        self.cluster, self.client = cluster, client
        self.rng = cluster.world.rng
        self.crashed = set()
        self.indexes = []
        self.newest = None

    @property
    def alive(self):
        return [each for name, each in self.cluster.servers.items() if name not in self.crashed]

    async def follow_along(self):
        index = 0
        while True:
            try:
                answer = await self.client.read(ReadKey("a"), index=index, wait=5.0)
            except RegistryError:
                await asyncio.sleep(0.1)
                continue
            index = answer.index
            self.indexes.append(index)

    async def put(self):
        self.newest = b"%d" % len(self.cluster.log)
        self.cluster.put("a", self.newest)

    async def read(self):
        assert await value(self.client) == self.newest

    async def lag(self):
        self.rng.choice(self.alive).lags = True

    async def catch_up(self):
        server = self.rng.choice(self.alive)
        server.lags = False
        server.follow()

    async def move(self):
        await self.client.uplink.rebalance()

    async def crash(self):
        if len(self.alive) > 1:
            server = self.rng.choice(self.alive)
            self.crashed.add(server.host.name)
            self.cluster.world.crash(server.host)

    async def rest(self):
        await asyncio.sleep(self.rng.uniform(0.0, 2.0))


STEPS = ["put", "put", "read", "read", "lag", "catch_up", "move", "crash", "rest"]


@pytest.mark.slow
@given(steps=st.lists(st.sampled_from(STEPS), min_size=5, max_size=40), seed=st.integers(0, 1000))
@settings(derandomize=True, max_examples=25, deadline=None)
def test_under_faults_default_reads_are_current_and_indexes_never_fall(steps, seed):
    async def story(cluster, client):
        trouble = FaultScenario(cluster, client)
        follower = asyncio.ensure_future(trouble.follow_along())
        for step in steps:
            await getattr(trouble, step)()
        follower.cancel()
        assert trouble.indexes == sorted(trouble.indexes)

    play(story, "s1", "s2", "s3", seed=seed)


@with_client()
async def test_a_stale_read_after_an_agent_stall_goes_to_a_server(cluster, client):
    """Neither from a copy of unknown age, nor by a loop that starves its update."""
    cluster.put("a", b"1")
    await warm(client)
    cluster.world.host("client").clock.skew += server_connection.MAX_UNCONFIRMED + 1.0
    assert not client.may_be_stale()
    assert await value(client, mode="stale") == b"1"
    assert client.may_be_stale()


@with_client()
async def test_a_frequently_changing_key_is_readable_with_a_distant_leader(cluster, client):
    """Its copy is given up again and again while the fence is under way."""
    cluster.servers["s1"].pace = 0.05

    async def change():
        while True:
            cluster.put("a", b"%d" % len(cluster.log))
            await asyncio.sleep(0.001)

    changing = asyncio.ensure_future(change())
    await value(client)
    for _ in range(10):
        began, before = cluster.world.now, len(cluster.log)
        assert int(await value(client)) >= before - 1
        assert cluster.world.now - began < 0.5
    changing.cancel()


@with_client("s1", "s2")
async def test_a_fence_times_out_without_subscriptions(cluster, client):
    await client.confirm()
    attached = next(s for s in cluster.servers.values() if s.address == client.uplink.address)
    attached.silent = True
    began = cluster.world.now
    await client.confirm()
    assert (
        cluster.world.now - began
        <= server_connection.PING_INTERVAL + server_connection.PING_TIMEOUT + 0.5
    )


@with_client("s1", "s2")
async def test_staleness_comes_from_the_subscribed_server(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    attached = next(s for s in cluster.servers.values() if s.watches.count)
    attached.leader = False
    await asyncio.sleep(2 * server_connection.PING_INTERVAL)
    with pytest.raises(NoLeader):
        await value(client, "other")  # which has others asked first
    assert await value(client, "another") is None
    assert await value(client, mode="stale") == b"1"
    assert client.last_contact >= 1.5
    assert not client.known_leader
