"""Unauthenticated and broken peers are refused and counted, and use bounded memory."""

import asyncio
import struct

import pytest
from prometheus_client import CollectorRegistry
from structlog.testing import capture_logs
from support.scenarios import in_world

from lictor.raft.membership import Configuration
from lictor.raft.messages import Heartbeat, SnapshotHeader
from lictor.raft.simulation.world import World
from lictor.raft.transport.frames import (
    CONTROL,
    FRAME_LIMIT,
    HANDSHAKE_FRAME_LIMIT,
    MESSAGE,
    Fetch,
    Hello,
    Refused,
    Welcome,
    control_frame,
    frame,
    message_frame,
)
from lictor.raft.transport.handshake import OUTDATED, RAFT_VERSIONS, Versions
from lictor.raft.transport.stream import FRAMES_PER_STEP, Stream
from lictor.raft.transport.tcp import LINKS_LIMIT, PEERS_LIMIT, STREAMS_PER_PEER
from lictor.runtime.admission import (
    HANDSHAKE_TIMEOUT,
    PENDING_LIMIT,
    STREAMS_PER_SOURCE,
    close_gracefully,
)
from lictor.runtime.rejections import Reason

from ..rogue_peers import HELLO, PORT, member, play, raw_peer, with_member

KEY, OTHER = b"k" * 32, b"o" * 32
HEADER = SnapshotHeader(9, 1, Configuration((1,)), 1000)


def counted(registry, reason):
    return registry.get_sample_value("lictor_raft_refused_streams_total", {"reason": reason.value})


async def is_delivered(world, one, two):
    """Whether a heartbeat of ``one`` reaches ``two``."""
    (_, transport), (there, _) = one, two
    before = len(there.stepped)
    transport.send([Heartbeat(1, 2, 3, 0, 1)])
    await asyncio.sleep(5.0)
    return len(there.stepped) > before


def pair(settings_1, settings_2, scenario):
    with World(seed=1) as world:

        async def story():
            world.host("n1")
            address = f"{world.host('n2').address}:{PORT}"
            one = await member(world, 1, {2: address}, **settings_1)
            two = await member(world, 2, {}, **settings_2)
            return await scenario(world, one, two)

        return world.run(story())


@pytest.mark.parametrize(
    ("one", "two", "meet"),
    [
        ({}, {}, True),
        ({"keys": [KEY]}, {"keys": [KEY]}, True),
        ({"keys": [KEY]}, {"keys": [KEY, OTHER]}, True),
        ({"keys": [KEY]}, {"keys": [OTHER]}, False),
        ({}, {"keys": [KEY]}, False),
        ({"keys": [KEY]}, {}, False),
        ({"versions": Versions(1, 1)}, {"versions": Versions(1, 2)}, True),
        ({"versions": Versions(1, 2)}, {"versions": Versions(1, 1)}, True),
        ({"versions": Versions(1, 1)}, {"versions": Versions(2, 3)}, False),
    ],
)
def test_members_connect_only_with_a_common_key_and_version(one, two, meet):
    assert pair(one, two, is_delivered) is meet


def test_a_rejected_member_is_logged_once_on_both_sides():
    async def scenario(world, one, two):
        with capture_logs() as lines:
            for _ in range(20):
                assert not await is_delivered(world, one, two)
        return [(line["event"], line["detail"]) for line in lines]

    ours, theirs = {"versions": Versions(1, 1)}, {"versions": Versions(2, 3)}
    assert sorted(pair(ours, theirs, scenario)) == [
        ("stream not opened", f"refused: {OUTDATED}"),
        ("stream refused", OUTDATED),
    ]


@with_member(keys=[KEY])
async def test_a_peer_without_the_key_cannot_inject_messages(world, me):
    heartbeat = message_frame(Heartbeat(2, 1, 3, 0, 1))
    for first in (HELLO, Hello("test", 2, 1, "", *RAFT_VERSIONS, nonce=b"n" * 32), Welcome()):
        there = await raw_peer(world, control_frame(first), heartbeat)
        assert there.lost.is_set()
    assert me.stepped == []
    assert me.addresses == {}  # nor an address into its book


WRONG = {
    "noise": (b"\xff" * 100, Reason.MALFORMED),
    "a giant": (struct.pack(">IBB", FRAME_LIMIT, 1, CONTROL), Reason.MALFORMED),
    "a long greeting": (
        struct.pack(">IBB", HANDSHAKE_FRAME_LIMIT + 1, 1, CONTROL),
        Reason.MALFORMED,
    ),
    "other frames": (struct.pack(">IBB", 90, 9, CONTROL), Reason.MALFORMED),
    "another cluster": (control_frame(Hello("other", 2, 1, "")), Reason.CLUSTER),
    "another member": (control_frame(Hello("test", 2, 5, "", *RAFT_VERSIONS)), Reason.MEMBER),
    "another version": (control_frame(Hello("test", 2, 1, "", 8, 9)), Reason.VERSION),
    "a long address": (control_frame(Hello("test", 2, 1, "x" * 1000)), Reason.MALFORMED),
    "an odd member": (control_frame(Hello("test", 2**63, 1, "", *RAFT_VERSIONS)), Reason.MALFORMED),
    "half a greeting": (control_frame(HELLO)[:-1], Reason.SILENT),
    "nothing": (b"", Reason.SILENT),
    "no message": (control_frame(HELLO) + frame(MESSAGE, b"\xc0"), Reason.MALFORMED),
}


@pytest.mark.parametrize(("payload", "reason"), WRONG.values(), ids=list(WRONG))
def test_each_refusal_is_counted_under_its_reason(payload, reason):
    registry = CollectorRegistry()

    async def story(world, me):
        there = await raw_peer(world, payload)
        await asyncio.sleep(HANDSHAKE_TIMEOUT + 1.0)
        assert there.lost.is_set()
        assert len(me.transport._arrivals) == 0
        counts = {each: counted(registry, each) for each in Reason}
        assert counts == {each: float(each is reason) for each in Reason}

    play(story, registry=registry)


@with_member()
async def test_a_slow_handshake_times_out(world, me):
    there = await raw_peer(world)
    for byte in control_frame(HELLO)[:-1]:
        there.transport.write(bytes([byte]))
        await asyncio.sleep(1.0)
        if there.lost.is_set():
            break
    assert there.lost.is_set()
    assert world.now <= HANDSHAKE_TIMEOUT + 2.0


@with_member(handshake_timeout=1000.0)
async def test_a_member_connects_while_pending_handshakes_are_at_the_limit(world, me):
    crowd = [await raw_peer(world, host=f"s{number // 90}") for number in range(PENDING_LIMIT)]
    there = await raw_peer(world, control_frame(HELLO))
    assert there.answer == Welcome(RAFT_VERSIONS.newest)
    assert sum(each.lost.is_set() for each in crowd) >= 1
    assert len(me.transport._arrivals.handshaking) <= PENDING_LIMIT


@with_member()
async def test_one_source_cannot_exhaust_the_handshake_slots(world, me):
    crowd = [
        await raw_peer(world, control_frame(Hello("test", number, 1, "", *RAFT_VERSIONS)))
        for number in range(1, STREAMS_PER_SOURCE + 51)
    ]
    assert sum(each.lost.is_set() for each in crowd) == 50
    for each in crowd:
        each.transport.close()
    await asyncio.sleep(1.0)
    assert len(me.transport._arrivals) == 0
    assert not me.transport._arrivals._by_source
    assert not me.transport._established
    assert not me.transport._streams


@with_member()
async def test_one_member_has_few_streams_and_the_newest_stay(world, me):
    theirs = [await raw_peer(world, control_frame(HELLO)) for _ in range(STREAMS_PER_PEER + 3)]
    assert [each.lost.is_set() for each in theirs] == [True] * 3 + [False] * STREAMS_PER_PEER


@with_member()
async def test_unknown_members_do_not_accumulate(world, me):
    refused = 0
    for number in range(1, PEERS_LIMIT + 20):
        there = await raw_peer(
            world,
            control_frame(Hello("test", number, 1, "", *RAFT_VERSIONS)),
            host=f"s{number // 90}",
        )
        refused += isinstance(there.answer, Refused)
    assert refused == 19
    for number in range(LINKS_LIMIT + 100):
        me.transport.send([Heartbeat(1, 1000 + number, 3, 0, 1)])
    await asyncio.sleep(1.0)
    assert len(me.transport._links) == LINKS_LIMIT
    assert len(me.transport._tasks) == LINKS_LIMIT


@with_member()
async def test_a_peer_that_does_not_read_is_disconnected(world, me):
    me.content = bytes(200_000)
    there = await raw_peer(world, control_frame(HELLO))
    there.transport.pause_reading()
    for _ in range(30):  # six megabytes that nobody takes
        there.transport.write(control_frame(Fetch(HEADER, 0)))
        await asyncio.sleep(0.1)
    assert (len(me.transport._arrivals), me.transport._streams) == (0, {})


@pytest.mark.parametrize(("unsent", "ends"), [(0, ["close"]), (9, ["close", "abort"])])
@in_world(seed=1)
async def test_the_final_flush_times_out(world, *, unsent, ends):
    class Stuck(asyncio.Transport):
        def __init__(self):
            super().__init__()
            self.received = []

        def get_write_buffer_size(self):
            return unsent

        def close(self):
            self.received.append("close")

        def abort(self):
            self.received.append("abort")

    transport = Stuck()
    close_gracefully(transport)
    assert transport.received == ["close"]
    await asyncio.sleep(HANDSHAKE_TIMEOUT + 1.0)
    assert transport.received == ends


def test_the_send_buffer_to_a_stalled_member_is_bounded(monkeypatch):
    monkeypatch.setattr("lictor.raft.transport.tcp.QUEUE_LIMIT", 100_000)

    async def scenario(world, one, two):
        (_, transport), (_, theirs) = one, two
        assert await is_delivered(world, one, two)
        link = transport._links[2]
        [incoming] = theirs._streams
        incoming.transport.pause_reading()
        heartbeats = [Heartbeat(1, 2, 3, 0, number) for number in range(1000)]
        maximum = 0
        for _ in range(50):
            transport.send(heartbeats)
            if link.stream is not None:
                maximum = max(maximum, link.stream.queued_bytes)
            await asyncio.sleep(0.001)
        return maximum

    assert 200_000 < pair({}, {}, scenario) < 201_000


@with_member()
async def test_snapshot_chunks_are_fetched_sequentially(world, me):
    reading = asyncio.Event()

    async def slow(member, header, offset, size):
        me.reads += 1
        await reading.wait()
        return b""

    me.reads, me.snapshot_piece = 0, slow
    there = await raw_peer(world, control_frame(HELLO), *[control_frame(Fetch(HEADER, 0))] * 50)
    assert there.lost.is_set()
    assert me.reads == 1
    reading.set()
    await asyncio.sleep(0.1)
    assert not me.transport._tasks


@with_member(held_limit=180_000)
async def test_frames_that_never_end_hold_few_bytes_together(world, me):
    begun = struct.pack(">IBB", 60_000, 1, MESSAGE) + bytes(50_000)
    crowd = [
        await raw_peer(world, control_frame(Hello("test", number, 1, "", *RAFT_VERSIONS)), begun)
        for number in range(1, 6)
    ]
    assert [each.lost.is_set() for each in crowd] == [False, False, False, True, True]
    arrivals = me.transport._arrivals
    assert arrivals.held == 3 * 50_006
    for each in crowd:
        each.transport.close()
    await asyncio.sleep(1.0)
    assert arrivals.held == 0


@with_member(held_limit=180_000)
async def test_the_stream_with_the_largest_buffer_is_closed_first(world, me):
    crowd = [
        await raw_peer(
            world,
            control_frame(Hello("test", number, 1, "", *RAFT_VERSIONS)),
            struct.pack(">IBB", 200_000, 1, MESSAGE) + bytes(size),
        )
        for number, size in enumerate((170_000, 20_000), 1)
    ]
    await asyncio.sleep(1.0)
    assert [each.lost.is_set() for each in crowd] == [True, False]
    assert me.transport._arrivals.held == 20_006


def test_more_frames_than_one_step_takes_are_all_handed_on():
    handed = []
    stream = Stream(lambda _, frames: handed.append(len(frames)), lambda _: None, now=lambda: 0.0)
    stream.data_received(
        control_frame(Hello("test", 2, 1, "", *RAFT_VERSIONS)) * (2 * FRAMES_PER_STEP + 1)
    )
    assert handed == [FRAMES_PER_STEP, FRAMES_PER_STEP, 1]


@with_member()
async def test_a_thousand_unauthenticated_peers_leave_no_state(world, me):
    for number in range(1000):
        there = await raw_peer(world, b"\x00" * (number % 7), host=f"s{number % 20}")
        if number % 3:
            there.transport.abort()
    await asyncio.sleep(HANDSHAKE_TIMEOUT + 1.0)
    arrivals = me.transport._arrivals
    assert (len(arrivals), len(arrivals.handshaking), arrivals.held) == (0, 0, 0)
    assert not me.transport._streams
    assert not me.transport._tasks
    there = await raw_peer(world, control_frame(HELLO))
    assert there.answer == Welcome(RAFT_VERSIONS.newest)
