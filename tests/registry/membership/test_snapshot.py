"""The gossip snapshot that an agent persists."""

from pathlib import Path
from random import Random

import msgspec
import pytest
from support.scenarios import in_world

from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.membership.snapshot import (
    MAX_BYTES,
    MAX_MEMBERS,
    GossipSnapshot,
    MemberAddress,
    SnapshotFile,
    members_to_persist,
)

PATH = Path("serf/local.members")
KNOWN = GossipSnapshot(clock=3, event_clock=4, members=(MemberAddress("a", "10.0.0.1", 8301),))


def member(name, status=MemberStatus.ALIVE):
    return Member(name, "10.0.0.1", 8301, {}, status)


def test_the_snapshot_lists_live_then_failed_members_but_not_the_local_one():
    members = [
        member("failed", MemberStatus.FAILED),
        member("me"),
        member("left", MemberStatus.LEFT),
        member("alive"),
    ]
    assert [address.name for address in members_to_persist(members, "me", Random(0))] == [
        "alive",
        "failed",
    ]


def test_the_snapshot_is_bounded():
    members = [member(f"n{number}") for number in range(3000)]
    addresses = members_to_persist(members, "n0", Random(0))
    assert len(addresses) == len(set(addresses)) == MAX_MEMBERS
    content = msgspec.json.encode(
        GossipSnapshot(members=tuple(MemberAddress("n" * 500, "::1", 1) for _ in addresses))
    )
    assert len(content) < MAX_BYTES


@in_world(seed=1)
async def test_the_snapshot_round_trips(world):
    host = world.host("n")
    file = SnapshotFile(host.runtime, PATH)
    assert file.read() is None
    assert await file.write(KNOWN)
    assert SnapshotFile(host.runtime, PATH).read() == KNOWN


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"{",
        b"[]",
        b'{"format":2}',
        b'{"members":[["a","b",0]]}',
        b'{"members":[["a","b",65536]]}',
        b'{"members":[["\xff","b",1]]}',
        b'{"clock":-1}',
        b'{"event_clock":18446744073709551615}',
        b'{"members":[' + b",".join([b'["a","b",1]'] * (MAX_MEMBERS + 1)) + b"]}",
        b'{"left":false}' + b" " * MAX_BYTES,
    ],
)
@in_world(seed=1)
async def test_an_invalid_snapshot_is_ignored(world, *, content):
    host = world.host("n")
    host.runtime.disk.write_atomic(PATH, content)
    assert SnapshotFile(host.runtime, PATH).read() is None
