"""A pool among hostile peers: what they send is dropped and counted, and costs no memory.

``make soak`` sends a hundred times as much.
"""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from random import Random
from time import process_time

import pytest
from prometheus_client import CollectorRegistry
from support.scenarios import run_by
from support.soak import SOAK

from lictor.raft.simulation.world import World
from lictor.registry.membership import lzw, wire
from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.driver import MAX_STREAMS
from lictor.registry.membership.events import MemberStatus, UserEvent
from lictor.registry.membership.keyring import Keyring
from lictor.registry.membership.messages import Alive, Compressed, Kind, Ping, PushPull, encode
from lictor.registry.membership.metrics import MembershipMetrics
from lictor.registry.membership.packets import MAX_PACKET, compound
from lictor.registry.membership.pool import Pool
from lictor.registry.membership.serf.members import MAX_INTENTS
from lictor.registry.membership.streams import MAX_STREAM, encode_steps
from lictor.runtime.work_queue import finish

from .mutations import KEY, hostile_datagram, hostile_stream, inside, recorded, sealed

ROUNDS = 100 if SOAK else 1
PACKETS = 1500
STREAMS = 150
CONFIG = PoolConfig(max_members=64, stream_timeout=2.0, coordinates=True)
SOURCE = ("10.7.7.7", 7946)

pytestmark = pytest.mark.slow


class Sink(asyncio.Transport):
    """The other end of a stream: it takes everything and says nothing."""

    def __init__(self):
        super().__init__()
        self.closed = False
        self.written = 0

    def write(self, data):
        self.written += len(data)

    def is_closing(self):
        return self.closed

    def close(self):
        self.closed = True

    abort = close


class Victim:
    """One pool of the shipped code in a simulated world, and everything it said of what came."""

    def __init__(self, world, *, key):
        host = world.host("victim")
        self.clock = host.clock
        self.registry = CollectorRegistry()
        self.events = []
        self.pool = Pool(
            CONFIG,
            host.runtime,
            name="victim",
            tags={"role": "node"},
            keyring=Keyring([key]) if key else None,
            address=host.address,
            port=8301,
            events=self.events.append,
            metrics=MembershipMetrics(self.registry),
        )

    def packet(self, datagram):
        self.pool._driver.receive_packet(datagram, SOURCE)

    async def stream(self, content, rng):
        """Feed ``content`` in pieces, then end the stream."""
        protocol, sink = self.pool._driver._accept(), Sink()
        protocol.connection_made(sink)
        step = rng.choice((1, 7, 100, 100_000))
        for start in range(0, len(content), step):
            protocol.data_received(content[start : start + step])
        protocol.eof_received()
        await self.clock.sleep(0)
        protocol.connection_lost(None)
        await self.clock.sleep(0)
        assert protocol.finished.is_set()
        return sink

    def dropped(self):
        return sum(
            sample.value
            for family in self.registry.collect()
            for sample in family.samples
            if sample.name == "lictor_membership_dropped_total"
        )

    def check_bounds(self):
        serf, driver = self.pool._serf, self.pool._driver
        assert len(serf.swim.peers) <= CONFIG.max_members
        assert len(serf.roster.by_name) <= CONFIG.max_members + 64
        assert len(serf.roster._intents) <= MAX_INTENTS
        assert len(serf._seen_events._slots) <= CONFIG.event_buffer
        assert len(serf.queries._seen._slots) <= CONFIG.query_buffer
        assert len(serf.event_queue) <= CONFIG.queue_depth
        assert len(serf.distances.known) <= CONFIG.max_members
        assert len(driver._inbound) <= MAX_STREAMS
        own = serf.roster.by_name["victim"].member
        assert own.status is MemberStatus.ALIVE  # nobody else decides that
        assert serf.swim.own.name == "victim"


def among_hostile_peers(work, key=None, *, seed=1):
    """Run ``work(victim)`` in a world of its own; no error may be left to the loop."""
    notifications = []

    async def story():
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: notifications.append(context)
        )
        victim = Victim(world, key=key)
        await world.host("victim").spawn(victim.pool.start())
        await work(victim)
        victim.check_bounds()
        await victim.pool.close()

    with World(seed=seed) as world:
        world.run(story(), limit=1e6)
    assert notifications == []


POOLS = pytest.mark.parametrize(("pool", "key"), [("plain", None), ("encrypted", KEY)])


@POOLS
def test_recorded_packets_are_understood(pool, key):
    async def work(victim):
        for datagram in recorded(pool, "datagrams"):
            victim.packet(datagram)
        for content in recorded(pool, "streams"):
            await victim.stream(content, Random(0))
        assert len(victim.pool.members()) >= 6
        reasons = {
            sample.labels["reason"]
            for family in victim.registry.collect()
            for sample in family.samples
            if sample.name == "lictor_membership_dropped_total"
        }
        assert reasons <= {
            "ping for another",
            "unasked ack",
            "unasked response",
            "relay to a stranger",
            "unknown type",
        }

    among_hostile_peers(work, key)


@POOLS
def test_replayed_packets_change_nothing(pool, key):
    async def work(victim):
        for _ in range(3):
            for datagram in recorded(pool, "datagrams"):
                victim.packet(datagram)
        events = [event for event in victim.events if isinstance(event, UserEvent)]
        assert len(events) == len({(event.ltime, event.name, event.payload) for event in events})
        count = len(victim.events)
        for datagram in recorded(pool, "datagrams") * 20:
            victim.packet(datagram)
        assert len(victim.events) == count

    among_hostile_peers(work, key)


@POOLS
def test_mutated_packets_do_no_harm(pool, key):
    async def work(victim):
        rng = Random(2)
        for round_ in range(ROUNDS):
            for number in range(PACKETS):
                before = victim.dropped() if number % 100 == 0 else None
                datagram = hostile_datagram(pool, rng)
                victim.packet(datagram)
                if before is not None:
                    assert victim.dropped() >= before
            await victim.clock.sleep(1)
            victim.check_bounds()
            assert victim.dropped() > PACKETS / 4 * (round_ + 1)

    among_hostile_peers(work, key)


@POOLS
def test_mutated_streams_do_no_harm(pool, key):
    async def work(victim):
        rng = Random(3)
        for _ in range(ROUNDS):
            for _ in range(STREAMS):
                await victim.stream(hostile_stream(pool, rng), rng)
            await victim.clock.sleep(CONFIG.stream_timeout + 1)
            victim.check_bounds()
            assert not victim.pool._driver._inbound
        assert victim.dropped() > STREAMS / 10

    among_hostile_peers(work, key)


@run_by(among_hostile_peers, KEY)
async def test_an_encrypted_pool_rejects_peers_without_the_key(victim):
    rng = Random(4)
    for datagram in recorded("plain", "datagrams") * 3:
        victim.packet(datagram)
    for datagram in recorded("encrypted", "datagrams"):
        victim.packet(sealed(inside(datagram, KEY), b"x" * 32, rng))
        victim.packet(datagram[:-1] + bytes((datagram[-1] ^ 1,)))
        for version in (2, 7, 255):
            victim.packet(sealed(inside(datagram, KEY), KEY, rng, version=version))
    for content in recorded("plain", "streams"):
        await victim.stream(content, rng)
    assert [member.name for member in victim.pool.members()] == ["victim"]
    sent = 3 * len(recorded("plain", "datagrams")) + 5 * len(recorded("encrypted", "datagrams"))
    assert victim.dropped() >= sent


def compressed(content):
    return bytes((Kind.COMPRESSED,)) + wire.pack(Compressed(buf=lzw.compress(content)))


@run_by(among_hostile_peers)
async def test_decompression_bombs_use_bounded_memory(victim):
    ping = encode(Ping(1, "victim"))
    zeros = compressed(b"\0" * 4_000_000)
    nested = compressed(zeros)
    many = compound([compressed(b"\0" * 120_000)] * 200)[0][:MAX_PACKET]
    pings = compound([compound([ping] * 255)[0]] * 30)[0][:MAX_PACKET]
    repeated = compressed(compound([ping] * 255)[0] * 1)
    for datagram in (
        zeros[:MAX_PACKET],
        nested,
        many,
        pings,
        repeated,
        b"a" * (MAX_PACKET + 1),
    ):
        gc.collect()
        tracemalloc.start()
        began = process_time()
        victim.packet(datagram)
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert peak < 8 * 1024 * 1024
        assert process_time() - began < 5.0  # under tracemalloc; a few ms without
    oversized = bytes((Kind.PUSH_PULL,)) + b"\x83\xa5Nodes\xce\xff\xff\xff\xff"
    for content in (zeros, nested, oversized + b"\xacUserStateLen\x01\xa4Join\xc2"):
        sink = await victim.stream(content, Random(0))
        assert sink.written < 10_000


@run_by(among_hostile_peers)
async def test_an_endless_stream_is_closed(victim):
    protocol, sink = victim.pool._driver._accept(), Sink()
    protocol.connection_made(sink)
    whole = finish(encode_steps(PushPull((), b"\0" * 1_000_000)))
    fed = 0
    while not protocol.finished.is_set() and fed < 2 * MAX_STREAM:
        protocol.data_received(whole[:20] + b"\xc0" * 1_000_000 if not fed else b"\xc0" * 1_000_000)
        fed += 1_000_000
    assert protocol.finished.is_set()
    await victim.clock.sleep(CONFIG.stream_timeout + 1)
    assert sink.closed


@run_by(among_hostile_peers)
async def test_an_unread_response_is_released(victim):
    class Stuck(Sink):
        """Closing waits for a peer that reads nothing."""

        def close(self):
            pass

    protocol, sink = victim.pool._driver._accept(), Stuck()
    protocol.connection_made(sink)
    protocol.data_received(finish(encode_steps(PushPull((), b""))))
    await victim.clock.sleep(CONFIG.stream_timeout / 2)
    assert sink.written
    assert not sink.closed
    await victim.clock.sleep(CONFIG.stream_timeout)
    assert sink.closed


@run_by(among_hostile_peers)
async def test_memory_stays_flat_however_long_it_goes_on(victim):
    rng = Random(5)

    async def flood(packets):
        for _ in range(packets):
            victim.packet(hostile_datagram("plain", rng))
            alive = Alive(rng.getrandbits(20), f"n{rng.randrange(10**6)}", b"\x0a\0\0\1", 1)
            victim.packet(encode(alive))
        victim.events.clear()
        await victim.clock.sleep(5)

    await flood(1500)
    await flood(1500)
    gc.collect()
    tracemalloc.start()
    await flood(500)
    gc.collect()
    first, _ = tracemalloc.get_traced_memory()
    await flood(1000 * (20 if SOAK else 1))
    gc.collect()
    last, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert last - first < 2 * 1024 * 1024
