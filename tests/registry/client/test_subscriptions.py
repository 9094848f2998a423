"""Copies of answers on a client agent: one watch each, and never staler than a read may be."""

import asyncio

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lictor.raft.simulation.world import World
from lictor.raft.transport.handshake import Versions
from lictor.registry.agent.cache import Cache
from lictor.registry.client import server_connection, subscriptions
from lictor.registry.client.server_list import ServerList
from lictor.registry.errors import NoLeader, NoToken, RegistryError, Unavailable
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.commands import SERVER, DeleteToken, SetKey, SetToken
from lictor.registry.model.questions import ReadKey, WithToken
from lictor.registry.rpc import subscriber
from lictor.registry.rpc.codec import encoded, question_of, returned
from lictor.registry.rpc.protocol import Reading, Redirect, Status, Write
from lictor.registry.rpc.versions import VERSIONS

from ..farm import Farm

SECRET = "11111111-1111-1111-1111-111111111111"


def play(story, *names, seed=1, versions=VERSIONS):
    """Run ``story(farm, client)`` in a world with servers called ``names``."""

    async def whole(world):
        farm = Farm(world, *(names or ("s1",)))
        for server in farm.servers.values():
            server.versions = versions
        client = await farm.client()
        try:
            return await story(farm, client)
        finally:
            await client.close()

    with World(seed=seed) as world:
        return world.run(whole(world))


async def value(client, key="a", **options):
    entry = (await client.read(ReadKey(key), **options)).value
    return entry and entry.value


async def warm(client, key="a"):
    """Ask twice: then there is a copy."""
    await value(client, key)
    await value(client, key)
    assert ReadKey(key) in client.copies


def test_only_a_repeated_read_is_subscribed():
    async def story(farm, client):
        farm.put("a", b"1")
        assert await value(client) == b"1"
        assert farm.watches == 0
        for _ in range(5):
            assert await value(client) == b"1"
        assert farm.watches == 1
        assert len(farm.servers["s1"].calls) == 1  # the rest were fences

    play(story)


def test_a_very_long_question_is_not_cached():
    async def story(farm, client):
        key = "a" * 10_000
        farm.put(key, b"1")
        for _ in range(3):
            assert await value(client, key) == b"1"
        assert (farm.watches, len(client.copies), len(client._recent)) == (0, 0, 0)

    play(story)


def test_an_impossible_name_is_answered_empty_without_an_rpc():
    async def story(farm, client):
        farm.put("a", b"1")
        for key in ("a\udcff", "a\udcff"):
            assert await value(client, key) is None
        waited = await client.read(ReadKey("\udcff"), index=7, wait=1.0)
        assert (waited.value, farm.servers["s1"].calls) == (None, [])
        assert (await client.for_datacenter("dc2").read(ReadKey("\udcff"))).value is None
        assert await value(client) == b"1"

    play(story)


def test_ten_thousand_watchers_cost_the_server_one_watch_one_evaluation_and_one_encoding():
    async def story(farm, client):
        farm.put("a", b"1")
        index = (await client.read(ReadKey("a"))).index
        watchers = [
            asyncio.ensure_future(client.read(ReadKey("a"), index=index, wait=60.0))
            for _ in range(10_000)
        ]
        await asyncio.sleep(1.0)
        server = farm.servers["s1"]
        assert (farm.watches, len(server.calls)) == (1, 1)
        evaluations, encodings = server.answers.evaluations, server.answers.encodings
        fences = client.uplink.fences
        farm.put("a", b"2")
        answers = await asyncio.gather(*watchers)
        assert {id(answer) for answer in answers} == {id(answers[0])}
        assert answers[0].value.value == b"2"
        assert server.answers.evaluations - evaluations == 1
        assert server.answers.encodings - encodings == 1
        assert client.uplink.fences - fences == 1

    play(story)


def test_a_read_sees_every_change_that_was_made_before_it_began():
    async def story(farm, client):
        farm.put("a", b"0")
        await warm(client)
        for number in range(1, 200):
            farm.put("a", b"%d" % number)
            assert await value(client) == b"%d" % number

    play(story)


def test_a_read_sees_every_change_before_it_while_others_are_on_their_way():
    async def story(farm, client):
        pause = lambda: asyncio.sleep(farm.world.rng.uniform(0.0, 0.003))  # noqa: E731
        newest = 0

        async def change():
            nonlocal newest
            while True:
                newest += 1
                farm.put("a", b"%d" % newest)
                await pause()

        changing = asyncio.ensure_future(change())
        await warm(client)
        for _ in range(300):
            await pause()
            before = newest
            assert int(await value(client)) >= before
        changing.cancel()

    play(story)


def test_a_cached_answer_is_current_once_confirmed():
    async def story(farm, client):
        pause = lambda: asyncio.sleep(farm.world.rng.uniform(0.0, 0.003))  # noqa: E731
        farm.put("a", b"0")
        await warm(client)
        held = None
        newest = 0
        confirmed = 0

        async def change():
            nonlocal newest
            while True:
                await pause()
                newest += 1
                farm.put("a", b"%d" % newest)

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

    play(story)


def test_a_fence_waits_for_a_lagging_follower_and_its_watches():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        farm.servers["s1"].lags = True
        farm.put("a", b"2")
        assert await value(client, mode="stale") == b"1"
        assert await value(client) == b"2"

    play(story)


def test_readers_at_the_same_time_share_a_fence():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        before = client.uplink.fences
        await asyncio.gather(*(value(client) for _ in range(500)))
        assert client.uplink.fences - before == 1

    play(story)


def test_a_reader_does_not_share_a_fence_that_was_sent_before_it_came():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        before = client.uplink.fences
        readers = []
        for _ in range(4):
            readers.append(asyncio.ensure_future(value(client)))
            await asyncio.sleep(0.0001)
        await asyncio.gather(*readers)
        assert client.uplink.fences - before == 2

    play(story)


def test_an_idle_copy_is_dropped():
    async def story(farm, client):
        await warm(client)
        await asyncio.sleep(subscriptions.IDLE_TIMEOUT - server_connection.SWEEP_INTERVAL)
        assert farm.watches == 1
        await asyncio.sleep(3 * server_connection.SWEEP_INTERVAL)
        assert (farm.watches, len(client.copies)) == (0, 0)

    play(story)


def test_an_unread_copy_is_dropped_at_its_second_change():
    async def story(farm, client):
        await warm(client)
        for number in (1, 2):
            farm.put("a", b"%d" % number)
            await asyncio.sleep(0.1)
        assert (farm.watches, len(client.copies)) == (0, 0)
        assert await value(client) == b"2"

    play(story)


def test_eviction_bounds_the_copies_and_spares_those_with_waiters(monkeypatch):
    async def story(farm, client):
        client.copies._max_copies = 10
        waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=1, wait=300.0))
        await asyncio.sleep(0.1)
        for number in range(30):
            await warm(client, f"k{number}")
        await asyncio.sleep(0.1)
        assert len(client.copies) == farm.watches == 10
        assert ReadKey("a") in client.copies
        farm.put("a", b"x")
        farm.put("a", b"y")
        assert (await waiting).value.value in {b"x", b"y"}

    play(story)


def test_when_every_copy_is_waited_for_another_watcher_asks_the_server_itself():
    async def story(farm, client):
        client.copies._max_copies = 1
        waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=1, wait=300.0))
        await asyncio.sleep(0.1)
        farm.put("b", b"x")
        assert (await client.read(ReadKey("b"), index=0)).value.value == b"x"
        assert (await client.read(ReadKey("b"), index=0)).value.value == b"x"
        assert farm.watches == 1
        waiting.cancel()

    play(story)


def test_a_refused_watch_falls_back_to_a_plain_read(monkeypatch):
    monkeypatch.setattr(subscriber, "MAX_WATCHES", 2)

    async def story(farm, client):
        for number in range(5):
            farm.put(f"k{number}", b"%d" % number)
            await value(client, f"k{number}")
            assert await value(client, f"k{number}") == b"%d" % number
        assert farm.watches == 2

    play(story)


def test_the_next_server_goes_on_where_the_last_one_ended_and_no_index_goes_back():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        before = client.copies.find(ReadKey("a"))
        attached = next(s for s in farm.servers.values() if s.all_watches)
        other = next(s for s in farm.servers.values() if s is not attached)
        waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=before.index))
        other.lags = True
        farm.put("a", b"2")
        first = await waiting
        again = client.read(ReadKey("a"), index=first.index, mode="stale")
        waiting = asyncio.ensure_future(again)
        await asyncio.sleep(0.1)
        farm.world.crash(attached.host)
        await asyncio.sleep(0.5)
        assert not waiting.done()  # the other server is behind, and does not take us back
        assert client.copies.find(ReadKey("a")).index == first.index
        assert other.all_watches == 1
        other.follow()
        await asyncio.sleep(1.5)
        assert not waiting.done()
        other.lags = False
        farm.put("a", b"3")
        last = await waiting
        assert first.index < last.index
        assert last.value.value == b"3"

    play(story, "s1", "s2")


@pytest.mark.parametrize("mode", ["default", "stale"])
def test_a_reset_server_is_followed_though_its_log_is_shorter(mode):
    """As one that is restarted without a data directory, while its clients go on."""

    async def story(farm, client):
        for number in range(20):
            farm.put("a", b"%d" % number)
        await warm(client)
        waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=20, mode=mode))
        await asyncio.sleep(0.1)
        [server] = farm.servers.values()
        farm.log.clear()
        server.begin_anew()
        server.callees[0].transport.abort()
        farm.put("a", b"anew")
        await asyncio.sleep(2.5)  # in which it is asked whether it is there
        assert await value(client, mode=mode) == b"anew"
        # not when time is up: the index that it has seen is far away now
        assert (await asyncio.wait_for(waiting, 5.0)).value.value == b"anew"

    play(story)


def test_failover_does_not_wake_queries_for_a_missing_key():
    async def story(farm, client):
        farm.put("other", b"1")
        await warm(client)
        index = client.copies.find(ReadKey("a")).index
        attached = next(s for s in farm.servers.values() if s.all_watches)
        waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=index))
        for number in range(5):
            farm.put(f"x{number}", b"1")
        farm.world.crash(attached.host)
        await asyncio.sleep(1.0)
        assert not waiting.done()
        farm.put("a", b"1")
        assert (await waiting).value.value == b"1"

    play(story, "s1", "s2")


def test_a_server_that_falls_silent_is_left_for_another():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        attached = next(s for s in farm.servers.values() if s.all_watches)
        attached.silent = True
        began = farm.world.now
        assert await value(client) == b"1"
        assert (
            farm.world.now - began
            <= server_connection.PING_INTERVAL + server_connection.PING_TIMEOUT + 0.5
        )

    play(story, "s1", "s2")


def test_how_stale_a_copy_is_is_known_and_bounded():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        server = farm.servers["s1"]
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
        farm.world.crash(server.host)
        await asyncio.sleep(server_connection.MAX_UNCONFIRMED + 2 * server_connection.PING_INTERVAL)
        assert not client.may_be_stale()
        with pytest.raises(NoLeader):
            await value(client, mode="stale")
        assert len(client.copies) == 0

    play(story)


def test_the_cache_outlives_the_servers_and_knows_how_old_it_is():
    async def story(farm, client):
        cache = Cache(client, farm.world.host("client").runtime)
        farm.put("a", b"1")
        assert not (await cache.get(ReadKey("a"))).hit
        await asyncio.sleep(0.1)
        assert farm.watches == 1
        await asyncio.sleep(2 * subscriptions.IDLE_TIMEOUT)
        found = await cache.get(ReadKey("a"))
        assert (found.hit, found.age, farm.watches) == (True, 0.0, 1)
        server = farm.servers["s1"]
        farm.world.crash(server.host)
        began = farm.world.now
        for _ in range(5):
            await asyncio.sleep(4.0)
            found = await cache.get(ReadKey("a"))
            assert found.answer.value.value == b"1"
            assert farm.world.now - began - 1.5 <= found.age <= farm.world.now - began
        farm.put("a", b"2")
        await server.serve()
        await asyncio.sleep(20.0)
        found = await cache.get(ReadKey("a"))
        assert (found.answer.value.value, found.age) == (b"2", 0.0)
        await cache.close()

    play(story)


def test_the_cache_has_nothing_for_a_token_that_was_deleted():
    async def story(farm, client):
        [server] = farm.servers.values()
        server.asked = lambda call: WithToken(question_of(call), call.secret)
        token = ACLToken(
            accessor_id=SECRET.replace("1", "2"), secret_id=SECRET, description="", local=False,
            create_index=0, modify_index=0,
        )  # fmt: skip
        farm.apply(SetToken(token))
        farm.put("a", b"1")
        cache = Cache(client, farm.world.host("client").runtime)
        for _ in range(2):
            assert (await cache.get(WithToken(ReadKey("a"), SECRET))).answer.value.value == b"1"
        farm.apply(DeleteToken(token.accessor_id))
        await asyncio.sleep(0.1)
        with pytest.raises(NoToken):
            await cache.get(WithToken(ReadKey("a"), SECRET))
        await cache.close()

    play(story)


def test_a_full_cache_does_not_evict_a_watched_entry():
    async def story(farm, client):
        cache = Cache(client, farm.world.host("client").runtime, max_entries=2)
        farm.put("a", b"1")
        index = (await cache.get(ReadKey("a"))).answer.index
        waiting = asyncio.ensure_future(cache.get(ReadKey("a"), index=index, wait=60.0))
        for key in "bcdefg":
            await cache.get(ReadKey(key))
        assert len(cache) == 2
        farm.put("a", b"2")
        async with asyncio.timeout(5.0):
            assert (await waiting).answer.value.value == b"2"
        await cache.close()

    play(story)


def test_a_server_without_a_leader_confirms_nothing():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        farm.servers["s1"].leader = False
        with pytest.raises(NoLeader, match="rpc error making call: No cluster leader"):
            await value(client)

    play(story)


def test_clients_spread_over_the_servers_and_change_them():
    async def story(farm, client):
        await warm(client)
        seen = set()
        for _ in range(30):
            await client.uplink.rebalance()
            await asyncio.sleep(0.1)
            assert farm.watches == 1
            seen |= {name for name, server in farm.servers.items() if server.all_watches}
            farm.put("a", b"%d" % len(seen))
            assert await value(client) == b"%d" % len(seen)
        assert seen == set(farm.servers)

    play(story, "s1", "s2", "s3")


def test_a_fence_on_an_abandoned_connection_confirms_nothing():
    async def story(farm, client):
        farm.put("a", b"old")
        await warm(client)
        attached = next(s for s in farm.servers.values() if s.all_watches)
        other = next(s for s in farm.servers.values() if s is not attached)
        other.lags, attached.pace = True, 1.0
        attached.callees[0].pause_writing()  # so that it does not report the change by itself
        farm.put("a", b"new")
        reading = asyncio.ensure_future(value(client))
        await asyncio.sleep(0.1)
        while not other.all_watches:
            await client.uplink.rebalance()
            await asyncio.sleep(0.01)
        assert await reading == b"new"

    play(story, "s1", "s2")


def test_a_slow_client_is_sent_the_newest_answer_and_not_all_of_them():
    async def story(farm, client):
        farm.put("a", b"0")
        await warm(client)
        server = farm.servers["s1"]
        [callee] = server.callees
        callee.pause_writing()
        for number in range(1, 100):
            farm.put("a", b"%d" % number)
            await asyncio.sleep(0.01)
        before = client.copies.changes
        callee.resume_writing()
        await asyncio.sleep(0.1)
        assert client.copies.changes - before == 1
        assert await value(client) == b"99"

    play(story)


class Trouble:
    """Servers that lag, crash and are left, and a client that follows one key through it."""

    def __init__(self, farm, client):
        self.farm, self.client = farm, client
        self.rng = farm.world.rng
        self.crashed = set()
        self.indexes = []
        self.newest = None

    @property
    def alive(self):
        return [each for name, each in self.farm.servers.items() if name not in self.crashed]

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
        self.newest = b"%d" % len(self.farm.log)
        self.farm.put("a", self.newest)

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
            self.farm.world.crash(server.host)

    async def rest(self):
        await asyncio.sleep(self.rng.uniform(0.0, 2.0))


STEPS = ["put", "put", "read", "read", "lag", "catch_up", "move", "crash", "rest"]


@given(steps=st.lists(st.sampled_from(STEPS), min_size=5, max_size=40), seed=st.integers(0, 1000))
@settings(derandomize=True, max_examples=25, deadline=None)
def test_whatever_happens_a_default_read_is_the_newest_and_a_watchers_index_never_falls(
    steps, seed
):
    async def story(farm, client):
        trouble = Trouble(farm, client)
        follower = asyncio.ensure_future(trouble.follow_along())
        for step in steps:
            await getattr(trouble, step)()
        follower.cancel()
        assert trouble.indexes == sorted(trouble.indexes)

    play(story, "s1", "s2", "s3", seed=seed)


def test_a_read_goes_on_at_the_next_server_and_a_change_only_where_it_was_not_made():
    async def story(farm, client):
        farm.put("a", b"1")
        first, second = client._failover.in_order(Status())
        servers = {server.address: server for server in farm.servers.values()}

        async def cut(call):
            for callee in servers[first].callees:
                if callee.transport is not None:
                    callee.transport.abort()
            await asyncio.sleep(1.0)

        servers[first].handle = cut
        with pytest.raises(Unavailable, match="rpc error making call: EOF"):
            await client.write(SetKey("a", b"2"), SERVER)
        assert len(farm.log) == 1
        client._failover._rotation.failed(second)
        assert client._failover.in_order(Status())[0] == first
        assert await value(client) == b"1"
        assert client._failover.in_order(Status())[0] == second
        farm.world.crash(servers[first].host)
        client._failover._rotation.failed(second)
        await client.write(SetKey("a", b"3"), SERVER)  # refused before it was sent
        assert len(farm.log) == 2
        farm.world.crash(servers[second].host)
        words = (
            r"^rpc error getting client: failed to get conn: dial tcp 10\.[0-9.]+:8300: connect: "
        )
        with pytest.raises(NoLeader, match=words):
            await value(client, "other")

    play(story, "s1", "s2")


def test_servers_of_an_older_release_are_not_asked_to_pass_calls_on():
    """They end the connection, or know no way to their own datacenter."""

    async def story(farm, client):
        calls = []

        async def elsewhere(call):
            calls.append(call)
            return Redirect("10.0.0.9:8300")

        servers = {server.address: server for server in farm.servers.values()}
        away, follower, _ = client._failover.in_order(Status())
        farm.world.crash(servers[away].host)
        servers[follower].handle = elsewhere
        await client.write(SetKey("a", b"1"), SERVER)
        assert [type(call) for call in calls] == [Write]
        assert len(farm.log) == 1

    play(story, "s1", "s2", "s3", versions=Versions(1, 1))


def test_a_cross_datacenter_read_is_retried_and_a_write_is_not():
    async def story(farm, client):
        first, second = client._failover.in_order(Status())
        servers = {server.address: server for server in farm.servers.values()}

        async def cut(call):
            for callee in servers[first].callees:
                if callee.transport is not None:
                    callee.transport.abort()
            await asyncio.sleep(1.0)

        async def send_call(call):
            assert call.datacenter == "dc2"
            return returned(Reading(7, True, 0.0, encoded(None)))

        servers[first].handle, servers[second].handle = cut, send_call
        far = client.for_datacenter("dc2")
        with pytest.raises(Unavailable, match="rpc error making call: EOF"):
            await far.write(SetKey("a", b"2"), SERVER)
        client._failover._rotation.failed(second)
        assert client._failover.in_order(Status())[0] == first
        assert (await far.read(ReadKey("a"))).index == 7

    play(story, "s1", "s2")


def test_the_order_of_servers_is_kept_but_for_those_that_fail():
    class Dice:
        def randint(self, low, high):
            return low

        def shuffle(self, items):
            items.reverse()

    rotation = ServerList(Dice())
    first = rotation.order(["a", "b", "c"])
    assert rotation.order(["c", "b", "a"]) == first
    rotation.failed(first[0])
    assert rotation.order("abc") == [*first[1:], first[0]]
    assert rotation.order([*"abc", "d"])[0] == first[1]
    assert set(rotation.order(["d"])) == {"d"}


def test_an_answer_that_is_no_text_is_an_error_and_not_waited_for(monkeypatch):
    async def story(farm, client):
        farm.put("a", b"1")
        await value(client)
        with monkeypatch.context() as patched:
            patched.setattr(
                subscriptions, "answer_of", lambda *_: msgspec.msgpack.decode(b"\xa1\xff")
            )
            with pytest.raises(Unavailable, match="rpc error making call: 'utf-8' codec"):
                async with asyncio.timeout(600):
                    await value(client)
        assert await value(client) == b"1"

    play(story)


def test_a_stale_read_after_an_agent_stall_goes_to_a_server():
    """Neither from a copy of unknown age, nor by a loop that starves its update."""

    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        farm.world.host("client").clock.skew += server_connection.MAX_UNCONFIRMED + 1.0
        assert not client.may_be_stale()
        assert await value(client, mode="stale") == b"1"
        assert client.may_be_stale()

    play(story)


def test_what_changes_all_the_time_can_be_read_where_the_leader_is_far():
    """Its copy is given up again and again while the fence is under way."""

    async def story(farm, client):
        farm.servers["s1"].pace = 0.05

        async def change():
            while True:
                farm.put("a", b"%d" % len(farm.log))
                await asyncio.sleep(0.001)

        changing = asyncio.ensure_future(change())
        await value(client)
        for _ in range(10):
            began, before = farm.world.now, len(farm.log)
            assert int(await value(client)) >= before - 1
            assert farm.world.now - began < 0.5
        changing.cancel()

    play(story)


def test_a_server_that_was_left_watches_nothing_for_us():
    """Though the connection to it goes on: its room for calls would fill up."""

    async def story(farm, client):
        await warm(client)
        for server in farm.servers.values():
            server.leader = False
        for _ in range(10):
            with pytest.raises(NoLeader):
                await value(client)
        await asyncio.sleep(0.1)
        assert farm.watches == 1

    play(story, "s1", "s2")


def test_a_change_waits_for_the_next_leader_though_the_last_is_out_of_reach():
    async def story(farm, client):
        elected = asyncio.Event()

        async def handle(call):
            return returned(farm.apply(call.command)) if elected.is_set() else Redirect("")

        last, *others = farm.servers.values()
        farm.world.crash(last.host)
        for server in others:
            server.handle = handle
        writing = asyncio.ensure_future(client.write(SetKey("a", b"1"), SERVER))
        await asyncio.sleep(1.0)
        elected.set()
        await writing
        assert len(farm.log) == 1

    play(story, "s1", "s2", "s3")


class Narrow:
    """A transport that lets a megabyte through in a second."""

    def __init__(self, transport):
        self._transport = transport
        self._free_at = 0.0

    def __getattr__(self, name):
        return getattr(self._transport, name)

    def write(self, data):
        loop = asyncio.get_running_loop()
        for at in range(0, len(data), 10_000):
            piece = data[at : at + 10_000]
            self._free_at = max(self._free_at, loop.time()) + len(piece) / 1e6
            loop.call_at(self._free_at, self._transport.write, piece)


def test_a_server_whose_answer_takes_long_to_arrive_is_not_silent():
    async def story(farm, client):
        content = bytes(6_000_000)
        farm.put("small", b"1")
        await warm(client, "small")
        [server] = farm.servers.values()
        [callee] = server.callees
        callee.transport = Narrow(callee.transport)
        farm.put("a", content)
        assert await value(client) == content
        assert await value(client) == content
        assert len(server.callees) == 1
        assert ReadKey("small") in client.copies

    play(story)


def test_a_fence_times_out_without_subscriptions():
    async def story(farm, client):
        await client.confirm()
        attached = next(s for s in farm.servers.values() if s.address == client.uplink.address)
        attached.silent = True
        began = farm.world.now
        await client.confirm()
        assert (
            farm.world.now - began
            <= server_connection.PING_INTERVAL + server_connection.PING_TIMEOUT + 0.5
        )

    play(story, "s1", "s2")


def test_staleness_comes_from_the_subscribed_server():
    async def story(farm, client):
        farm.put("a", b"1")
        await warm(client)
        attached = next(s for s in farm.servers.values() if s.all_watches)
        attached.leader = False
        await asyncio.sleep(2 * server_connection.PING_INTERVAL)
        with pytest.raises(NoLeader):
            await value(client, "other")  # which has others asked first
        assert await value(client, "another") is None
        assert await value(client, mode="stale") == b"1"
        assert client.last_contact >= 1.5
        assert not client.known_leader

    play(story, "s1", "s2")


def test_a_cached_blocking_query_returns_when_the_servers_reset():
    """What it has seen is an index that they may reach in a year."""

    async def story(farm, client):
        cache = Cache(client, farm.world.host("client").runtime)
        for number in range(20):
            farm.put("a", b"%d" % number)
        index = (await cache.get(ReadKey("a"))).answer.index
        waiting = asyncio.ensure_future(cache.get(ReadKey("a"), index=index))
        await asyncio.sleep(0.1)
        [server] = farm.servers.values()
        farm.log.clear()
        server.begin_anew()
        server.callees[0].transport.abort()
        farm.put("a", b"anew")
        async with asyncio.timeout(10.0):
            assert (await waiting).answer.value.value == b"anew"
        await cache.close()

    play(story)
