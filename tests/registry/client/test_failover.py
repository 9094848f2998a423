"""A client agent's choice of server, and its reads and writes when one fails."""

import asyncio
import ssl

import pytest
from structlog.testing import capture_logs

from lictor.registry.agent.cache import Cache
from lictor.registry.client import server_connection
from lictor.registry.client.server_list import ServerList
from lictor.registry.errors import NoLeader, Unavailable
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc.codec import encoded, returned
from lictor.registry.rpc.protocol import Reading, Redirect, Status

from .scenario import value, warm, with_client


@with_client("s1", "s2")
async def test_failover_continues_without_the_index_going_back(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    before = client.copies.find(ReadKey("a"))
    attached = next(s for s in cluster.servers.values() if s.watches.count)
    other = next(s for s in cluster.servers.values() if s is not attached)
    waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=before.index))
    other.lags = True
    cluster.put("a", b"2")
    first = await waiting
    again = client.read(ReadKey("a"), index=first.index, mode="stale")
    waiting = asyncio.ensure_future(again)
    await asyncio.sleep(0.1)
    cluster.world.crash(attached.host)
    await asyncio.sleep(0.5)
    assert not waiting.done()  # the other server is behind, and does not take us back
    assert client.copies.find(ReadKey("a")).index == first.index
    assert other.watches.count == 1
    other.follow()
    await asyncio.sleep(1.5)
    assert not waiting.done()
    other.lags = False
    cluster.put("a", b"3")
    last = await waiting
    assert first.index < last.index
    assert last.value.value == b"3"


@pytest.mark.parametrize("mode", ["default", "stale"])
@with_client()
async def test_a_reset_server_is_followed_though_its_log_is_shorter(cluster, client, *, mode):
    """As one that is restarted without a data directory, while its clients go on."""
    for number in range(20):
        cluster.put("a", b"%d" % number)
    await warm(client)
    waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=20, mode=mode))
    await asyncio.sleep(0.1)
    [server] = cluster.servers.values()
    cluster.log.clear()
    server.begin_anew()
    server.callees[0].transport.abort()
    cluster.put("a", b"anew")
    await asyncio.sleep(2.5)  # in which it is asked whether it is there
    assert await value(client, mode=mode) == b"anew"
    # not when time is up: the index that it has seen is far away now
    assert (await asyncio.wait_for(waiting, 5.0)).value.value == b"anew"


@with_client("s1", "s2")
async def test_failover_does_not_wake_queries_for_a_missing_key(cluster, client):
    cluster.put("other", b"1")
    await warm(client)
    index = client.copies.find(ReadKey("a")).index
    attached = next(s for s in cluster.servers.values() if s.watches.count)
    waiting = asyncio.ensure_future(client.read(ReadKey("a"), index=index))
    for number in range(5):
        cluster.put(f"x{number}", b"1")
    cluster.world.crash(attached.host)
    await asyncio.sleep(1.0)
    assert not waiting.done()
    cluster.put("a", b"1")
    assert (await waiting).value.value == b"1"


@with_client("s1", "s2")
async def test_a_server_that_falls_silent_is_left_for_another(cluster, client):
    cluster.put("a", b"1")
    await warm(client)
    attached = next(s for s in cluster.servers.values() if s.watches.count)
    attached.silent = True
    began = cluster.world.now
    assert await value(client) == b"1"
    assert (
        cluster.world.now - began
        <= server_connection.PING_INTERVAL + server_connection.PING_TIMEOUT + 0.5
    )


@with_client("s1", "s2", "s3")
async def test_clients_spread_over_the_servers_and_change_them(cluster, client):
    await warm(client)
    seen = set()
    for _ in range(30):
        await client.uplink.rebalance()
        await asyncio.sleep(0.1)
        assert cluster.watches == 1
        seen |= {name for name, server in cluster.servers.items() if server.watches.count}
        cluster.put("a", b"%d" % len(seen))
        assert await value(client) == b"%d" % len(seen)
    assert seen == set(cluster.servers)


@with_client("s1", "s2")
async def test_failover_retries_reads_and_only_unapplied_writes(cluster, client):
    cluster.put("a", b"1")
    first, second = client._failover.servers_for(Status())
    servers = {server.address: server for server in cluster.servers.values()}

    async def cut(call):
        for callee in servers[first].callees:
            if callee.transport is not None:
                callee.transport.abort()
        await asyncio.sleep(1.0)

    servers[first].handle = cut
    with pytest.raises(Unavailable, match=r"rpc error making call: .*closed"):
        await client.write(SetKey("a", b"2"), SERVER)
    assert len(cluster.log) == 1
    client._failover._rotation.failed(second)
    assert client._failover.servers_for(Status())[0] == first
    assert await value(client) == b"1"
    assert client._failover.servers_for(Status())[0] == second
    cluster.world.crash(servers[first].host)
    client._failover._rotation.failed(second)
    await client.write(SetKey("a", b"3"), SERVER)  # refused before it was sent
    assert len(cluster.log) == 2
    cluster.world.crash(servers[second].host)
    words = "^rpc error: .*:8300"
    with pytest.raises(NoLeader, match=words):
        await value(client, "other")


@with_client("s1", "s2")
async def test_a_cross_datacenter_read_is_retried_and_a_write_is_not(cluster, client):
    first, second = client._failover.servers_for(Status())
    servers = {server.address: server for server in cluster.servers.values()}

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
    with pytest.raises(Unavailable, match=r"rpc error making call: .*closed"):
        await far.write(SetKey("a", b"2"), SERVER)
    client._failover._rotation.failed(second)
    assert client._failover.servers_for(Status())[0] == first
    assert (await far.read(ReadKey("a"))).index == 7


def test_server_order_is_stable_except_for_failed_servers():
    class FixedRandom:
        def randint(self, low, high):
            return low

        def shuffle(self, items):
            items.reverse()

    rotation = ServerList(FixedRandom())
    first = rotation.order(["a", "b", "c"])
    assert rotation.order(["c", "b", "a"]) == first
    rotation.failed(first[0])
    assert rotation.order("abc") == [*first[1:], first[0]]
    assert rotation.order([*"abc", "d"])[0] == first[1]
    assert set(rotation.order(["d"])) == {"d"}


@with_client("s1", "s2")
async def test_an_abandoned_server_drops_our_watches(cluster, client):
    """Though the connection to it goes on: its room for calls would fill up."""
    await warm(client)
    for server in cluster.servers.values():
        server.leader = False
    for _ in range(10):
        with pytest.raises(NoLeader):
            await value(client)
    await asyncio.sleep(0.1)
    assert cluster.watches == 1


@with_client("s1", "s2", "s3")
async def test_a_change_waits_for_the_next_leader_though_the_last_is_out_of_reach(cluster, client):
    elected = asyncio.Event()

    async def handle(call):
        return returned(cluster.apply(call.command)) if elected.is_set() else Redirect("")

    last, *others = cluster.servers.values()
    cluster.world.crash(last.host)
    for server in others:
        server.handle = handle
    writing = asyncio.ensure_future(client.write(SetKey("a", b"1"), SERVER))
    await asyncio.sleep(1.0)
    elected.set()
    await writing
    assert len(cluster.log) == 1


class ThrottledTransport:
    """A transport that lets a megabyte through in a second."""

    def __init__(self, transport):
        self._transport = transport
        self._free_at = 0.0

    def __getattr__(self, name):
        return getattr(self._transport, name)

    def write(self, data):
        loop = asyncio.get_running_loop()
        for at in range(0, len(data), 10_000):
            chunk = data[at : at + 10_000]
            self._free_at = max(self._free_at, loop.time()) + len(chunk) / 1e6
            loop.call_at(self._free_at, self._transport.write, chunk)


@with_client()
async def test_a_server_whose_answer_takes_long_to_arrive_is_not_silent(cluster, client):
    content = bytes(6_000_000)
    cluster.put("small", b"1")
    await warm(client, "small")
    [server] = cluster.servers.values()
    [callee] = server.callees
    callee.transport = ThrottledTransport(callee.transport)
    cluster.put("a", content)
    assert await value(client) == content
    assert await value(client) == content
    assert len(server.callees) == 1
    assert ReadKey("small") in client.copies


@with_client()
async def test_a_cached_blocking_query_returns_when_the_servers_reset(cluster, client):
    """What it has seen is an index that they may reach in a year."""
    cache = Cache(client, cluster.world.host("client").runtime)
    for number in range(20):
        cluster.put("a", b"%d" % number)
    index = (await cache.get(ReadKey("a"))).answer.index
    waiting = asyncio.ensure_future(cache.get(ReadKey("a"), index=index))
    await asyncio.sleep(0.1)
    [server] = cluster.servers.values()
    cluster.log.clear()
    server.begin_anew()
    server.callees[0].transport.abort()
    cluster.put("a", b"anew")
    async with asyncio.timeout(10.0):
        assert (await waiting).answer.value.value == b"anew"
    await cache.close()


@with_client("s1", "s2")
async def test_an_unreachable_server_is_logged_seldom_and_with_a_count(cluster, client):
    for server in cluster.servers.values():
        cluster.world.crash(server.host)
    with capture_logs() as lines:
        for _ in range(5):
            reads = [client.read(ReadKey(f"{number}")) for number in range(20)]
            await asyncio.gather(*reads, return_exceptions=True)
            await asyncio.sleep(4)
    counts = [line["count"] for line in lines if line["log_level"] == "warning"]
    assert len(counts) <= 8
    assert sum(counts) > 50


def test_a_certificate_that_is_not_yet_valid_names_the_clock():
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "verify failed")
    error.verify_code, error.verify_message = 9, "certificate is not yet valid"
    assert "clock" in server_connection.unreachable("127.0.0.1:8300", error)
