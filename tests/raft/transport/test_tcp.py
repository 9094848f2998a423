"""Members survive any input from an unauthenticated peer, and none of it reaches the core."""

import asyncio
import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.scenarios import in_world
from support.state_machines import ONE, entries

from lictor.raft.errors import StorageError
from lictor.raft.messages import AppendEntries, Heartbeat, HeartbeatReply, SnapshotHeader
from lictor.raft.simulation.world import World
from lictor.raft.transport.frames import (
    CONTROL,
    MESSAGE,
    Hello,
    Refused,
    Welcome,
    control_frame,
    frame,
    message_frame,
)
from lictor.raft.transport.handshake import RAFT_VERSIONS
from lictor.raft.transport.snapshot_fetch import CHUNK_BYTES
from lictor.runtime.admission import PENDING_LIMIT

from ..rogue_peers import HELLO, PORT, member, play, raw_peer, with_member


@in_world(seed=1)
async def test_messages_arrive_in_order_and_answers_find_the_way_back(world):
    for name in ("n1", "n2"):
        world.host(name)
    one, first = await member(world, 1, {2: f"{world.host('n2').address}:{PORT}"})
    two, second = await member(world, 2, {})
    sent = [Heartbeat(1, 2, 3, 4, number) for number in range(50)]
    first.send(sent[:1])
    await asyncio.sleep(0.1)
    first.send(sent[1:])
    await asyncio.sleep(0.1)
    assert two.stepped == sent
    second.send([HeartbeatReply(2, 1, 3, 49)])  # it has learned our address
    await asyncio.sleep(0.1)
    assert one.stepped == [HeartbeatReply(2, 1, 3, 49)]


@pytest.mark.parametrize("address_format", ["[{}]:8300", "nowhere", "{}:", "x" * 64 + ".{}:8300"])
@in_world(seed=1)
async def test_an_address_may_have_brackets_and_an_invalid_one_may_be_fixed(
    world, *, address_format
):
    """Those of IPv6 have. Others may come from a peer that is set up wrongly."""
    world.host("n1")
    address = world.host("n2").address
    one, first = await member(world, 1, {2: address_format.format(address)})
    two, _ = await member(world, 2, {})
    first.send([Heartbeat(1, 2, 3, 4, 1)])
    await asyncio.sleep(3.0)
    assert bool(two.stepped) is address_format.startswith("[")
    one.addresses[2] = f"{address}:{PORT}"
    first.send([Heartbeat(1, 2, 3, 4, 2)])
    await asyncio.sleep(3.0)
    assert two.stepped[-1].round == 2


@in_world(seed=1)
async def test_a_message_for_a_stream_that_was_lost_this_instant_is_lost_with_it(world):
    """uvloop raises where asyncio drops it; a member must not end over that."""
    for name in ("n1", "n2"):
        world.host(name)
    one, first = await member(world, 1, {2: f"{world.host('n2').address}:{PORT}"})
    two, _ = await member(world, 2, {})
    first.send([Heartbeat(1, 2, 3, 4, 0)])
    await asyncio.sleep(0.1)
    (stream,) = first._streams
    stream.transport.abort()
    await asyncio.sleep(0)  # it has been notified, and its task has not run yet
    first.send([Heartbeat(1, 2, 3, 4, 1)])
    await asyncio.sleep(0.1)
    assert 2 in one.lost
    first.send([Heartbeat(1, 2, 3, 4, 2)])
    await asyncio.sleep(0.5)
    assert two.stepped[-1].round == 2


@in_world(seed=1)
async def test_unsent_messages_are_reported_and_only_the_newest_are_queued(world):
    world.host("n1")
    address = f"{world.host('n2').address}:{PORT}"
    one, first = await member(world, 1, {2: address})
    older, newer = (AppendEntries(1, 2, 3, 0, 0, 0, tuple(entries(1, [3] * n))) for n in (1, 2))
    first.send([older, Heartbeat(1, 2, 3, 0, 1), newer, Heartbeat(1, 2, 3, 0, 2)])
    assert one.lost == [2]
    two, _ = await member(world, 2, {})
    await asyncio.sleep(5.0)
    assert two.stepped == [newer, Heartbeat(1, 2, 3, 0, 2)]


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (Hello("other", 2, 1, ""), "another cluster"),
        (Hello("test", 2, 9, "", *RAFT_VERSIONS), "this address belongs to another member"),
        (Welcome(), "a stream must begin with a handshake"),
    ],
)
@with_member()
async def test_invalid_handshakes_are_refused_with_a_reason(world, me, *, hello, reason):
    there = await raw_peer(world, control_frame(hello), message_frame(Heartbeat(2, 1, 3, 0, 1)))
    assert (there.answer, me.stepped) == (Refused(reason), [])
    assert there.lost.is_set()


@pytest.mark.parametrize(
    "frames",
    [
        [struct.pack(">IBB", 2**31, 1, CONTROL)],  # a giant
        [struct.pack(">IBB", 70_000, 1, CONTROL)],  # too much before the handshake
        [struct.pack(">IBB", 1, 1, CONTROL)],  # less than a head
        [struct.pack(">IBB", 10, 9, CONTROL)],  # a version that is not ours
        [b"GET / HTTP/1.1\r\n\r\n"],
        [control_frame(HELLO), frame(MESSAGE, b"\xff")],
        [control_frame(HELLO), frame(7, b"")],
        [control_frame(HELLO), control_frame(HELLO)],
        [control_frame(HELLO), message_frame(Heartbeat(3, 1, 3, 0, 1))],  # not its own
    ],
)
@with_member()
async def test_an_invalid_frame_closes_the_stream(world, me, *, frames):
    there = await raw_peer(world, *frames)
    assert there.lost.is_set()
    assert me.stepped == []


@with_member()
async def test_a_silent_peer_is_disconnected(world, me):
    there = await raw_peer(world)
    await asyncio.sleep(4.0)
    assert not there.lost.is_set()
    await asyncio.sleep(2.0)
    assert there.lost.is_set()


@with_member()
async def test_silent_connections_are_limited(world, me):
    count = PENDING_LIMIT + 20
    there = await asyncio.gather(
        *[raw_peer(world, host=f"s{number // 90}") for number in range(count)]
    )
    await asyncio.sleep(1.0)
    assert sum(each.lost.is_set() for each in there) == 20


def fetching(content, *, meanwhile):
    """Fetch ``content`` from n1 to n2 while something happens; what came, and who was asked."""
    header = SnapshotHeader(5, 1, ONE, len(content), b"")
    came = []
    with World(seed=1) as world:

        async def story():
            addresses = {n: f"{world.host(f'n{n}').address}:{PORT}" for n in (1, 2)}
            giver, _ = await member(world, 1, dict(addresses))
            _, taker = await member(world, 2, dict(addresses))
            giver.content = content

            async def write(chunk):
                came.append(chunk)
                await meanwhile(world, giver, came)

            await taker.fetch_snapshot(1, header, write)

        world.run(story())
    return came


def test_a_snapshot_download_resumes_after_a_broken_stream():
    content = bytes(range(256)) * 4096
    breaks = []

    async def break_off(world, giver, came):
        if len(came) in {1, 3} and len(came) not in breaks:
            breaks.append(len(came))
            world.cut("n1", "n2")
            world.cut("n2", "n1")
            await asyncio.sleep(15.0)
            world.heal()

    came = fetching(content, meanwhile=break_off)
    assert breaks == [1, 3]
    assert b"".join(came) == content
    assert max(map(len, came)) == CHUNK_BYTES


def test_a_snapshot_that_is_gone_is_not_asked_for_again():
    asked = []

    async def forget(world, giver, came):
        async def refuse(*about):
            asked.append(about)
            raise StorageError("no such snapshot")

        giver.snapshot_piece = refuse

    with pytest.raises(ConnectionError, match="refused"):
        fetching(bytes(CHUNK_BYTES * 3), meanwhile=forget)
    assert len(asked) == 1


def test_a_stalled_snapshot_download_fails():
    async def cut(world, giver, came):
        world.cut("n1", "n2")

    with pytest.raises(OSError, match="snapshot"):
        fetching(bytes(CHUNK_BYTES * 3), meanwhile=cut)


@with_member()
async def test_a_newer_stream_of_a_peer_replaces_the_older(world, me):
    heartbeat = message_frame(Heartbeat(2, 1, 3, 0, 1))
    older = await raw_peer(world, control_frame(HELLO), heartbeat)
    newer = await raw_peer(world, control_frame(HELLO), heartbeat)
    assert (older.lost.is_set(), newer.lost.is_set()) == (True, False)
    assert len(me.stepped) == 2


@settings(derandomize=True, max_examples=60, deadline=None)
@given(st.binary(max_size=200), st.integers(0, 80), st.booleans())
def test_arbitrary_bytes_do_not_crash_a_member(junk, at, established):
    async def story(world, me):
        frame = message_frame(AppendEntries(2, 1, 3, 0, 0, 0, tuple(entries(1, [3]))))
        broken = frame[:at] + junk + frame[at + len(junk) :]
        await raw_peer(world, *([control_frame(HELLO)] if established else []), broken)
        there = await raw_peer(world, control_frame(HELLO))
        assert there.answer == Welcome(RAFT_VERSIONS.newest)

    play(story)
