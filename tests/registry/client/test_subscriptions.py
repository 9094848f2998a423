"""A client agent's subscriptions: one watch for each question, and bounded in number."""

import asyncio

import msgspec
import pytest

from lictor.registry.agent.cache import ENTRY_BYTES, Cache
from lictor.registry.client import server_connection, subscriptions
from lictor.registry.errors import Unavailable
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc import watch_table

from .scenario import play, value, warm, with_client


@with_client()
async def test_only_a_repeated_read_is_subscribed(cluster, client):
    cluster.put("a", b"1")
    assert await value(client) == b"1"
    assert cluster.watches == 0
    for _ in range(5):
        assert await value(client) == b"1"
    assert cluster.watches == 1
    assert len(cluster.servers["s1"].calls) == 1  # the rest were fences


@with_client()
async def test_a_very_long_question_is_not_cached(cluster, client):
    key = "a" * 10_000
    cluster.put(key, b"1")
    for _ in range(3):
        assert await value(client, key) == b"1"
    assert (cluster.watches, len(client.copies), len(client._recent)) == (0, 0, 0)


@with_client()
async def test_an_impossible_name_is_answered_empty_without_an_rpc(cluster, client):
    cluster.put("a", b"1")
    for key in ("a\udcff", "a\udcff"):
        assert await value(client, key) is None
    waited = await client.read(ReadKey("\udcff"), index=7, wait=1.0)
    assert (waited.value, cluster.servers["s1"].calls) == (None, [])
    assert (await client.for_datacenter("dc2").read(ReadKey("\udcff"))).value is None
    assert await value(client) == b"1"


@with_client()
async def test_ten_thousand_watchers_cost_the_server_one_watch_one_evaluation_and_one_encoding(
    cluster, client
):
    cluster.put("a", b"1")
    index = (await client.read(ReadKey("a"))).index
    watchers = [
        asyncio.ensure_future(client.read(ReadKey("a"), index=index, wait=60.0))
        for _ in range(10_000)
    ]
    await asyncio.sleep(1.0)
    server = cluster.servers["s1"]
    assert (cluster.watches, len(server.calls)) == (1, 1)
    evaluations, encodings = server.answers.evaluations, server.answers.encodings
    fences = client.uplink.fences
    cluster.put("a", b"2")
    answers = await asyncio.gather(*watchers)
    assert {id(answer) for answer in answers} == {id(answers[0])}
    assert answers[0].value.value == b"2"
    assert server.answers.evaluations - evaluations == 1
    assert server.answers.encodings - encodings == 1
    assert client.uplink.fences - fences == 1


@with_client()
async def test_an_idle_copy_is_dropped(cluster, client):
    await warm(client)
    await asyncio.sleep(subscriptions.IDLE_TIMEOUT - server_connection.SWEEP_INTERVAL)
    assert cluster.watches == 1
    await asyncio.sleep(3 * server_connection.SWEEP_INTERVAL)
    assert (cluster.watches, len(client.copies)) == (0, 0)


@with_client()
async def test_an_unread_copy_is_dropped_at_its_second_change(cluster, client):
    await warm(client)
    for number in (1, 2):
        cluster.put("a", b"%d" % number)
        await asyncio.sleep(0.1)
    assert (cluster.watches, len(client.copies)) == (0, 0)
    assert await value(client) == b"2"


@with_client()
async def test_eviction_bounds_the_copies_and_spares_those_with_waiters(
    cluster, client, *, monkeypatch
):
    client.copies._max_bytes = 10.5 * subscriptions.COPY_COST
    waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=1, wait=300.0))
    await asyncio.sleep(0.1)
    for number in range(30):
        await warm(client, f"k{number}")
    await asyncio.sleep(0.1)
    assert len(client.copies) == cluster.watches == 10
    assert ReadKey("a") in client.copies
    cluster.put("a", b"x")
    cluster.put("a", b"y")
    assert (await waiting).value.value in {b"x", b"y"}


@with_client()
async def test_when_every_copy_is_waited_for_another_watcher_asks_the_server_itself(
    cluster, client
):
    client.copies._max_bytes = 1.5 * subscriptions.COPY_COST
    waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=1, wait=300.0))
    await asyncio.sleep(0.1)
    cluster.put("b", b"x")
    assert (await client.read(ReadKey("b"), index=0)).value.value == b"x"
    assert (await client.read(ReadKey("b"), index=0)).value.value == b"x"
    assert cluster.watches == 1
    waiting.cancel()


def test_a_refused_watch_falls_back_to_a_plain_read(monkeypatch):
    monkeypatch.setattr(watch_table, "MAX_CONNECTION_BYTES", 2.5 * watch_table.WATCH_COST)

    async def story(cluster, client):
        for number in range(5):
            cluster.put(f"k{number}", b"%d" % number)
            await value(client, f"k{number}")
            assert await value(client, f"k{number}") == b"%d" % number
        assert cluster.watches == 2

    play(story)


@with_client()
async def test_a_full_cache_does_not_evict_a_watched_entry(cluster, client):
    cache = Cache(client, cluster.world.host("client").runtime, max_bytes=3 * ENTRY_BYTES)
    cluster.put("a", b"1")
    index = (await cache.get(ReadKey("a"))).answer.index
    waiting = asyncio.ensure_future(cache.get(ReadKey("a"), index=index, wait=60.0))
    for key in "bcdefg":
        await cache.get(ReadKey(key))
    assert len(cache) == 2
    cluster.put("a", b"2")
    async with asyncio.timeout(5.0):
        assert (await waiting).answer.value.value == b"2"
    await cache.close()


@with_client()
async def test_a_slow_client_is_sent_the_newest_answer_and_not_all_of_them(cluster, client):
    cluster.put("a", b"0")
    await warm(client)
    server = cluster.servers["s1"]
    [callee] = server.callees
    callee.pause_writing()
    for number in range(1, 100):
        cluster.put("a", b"%d" % number)
        await asyncio.sleep(0.01)
    before = client.copies.changes
    callee.resume_writing()
    await asyncio.sleep(0.1)
    assert client.copies.changes - before == 1
    assert await value(client) == b"99"


@with_client()
async def test_a_non_utf8_answer_fails_at_once(cluster, client, *, monkeypatch):
    cluster.put("a", b"1")
    await value(client)
    with monkeypatch.context() as patched:
        patched.setattr(subscriptions, "answer_of", lambda *_: msgspec.msgpack.decode(b"\xa1\xff"))
        with pytest.raises(Unavailable, match=r"rpc error making call: .*UTF-8"):
            async with asyncio.timeout(600):
                await value(client)
    assert await value(client) == b"1"
