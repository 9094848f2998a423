"""Who has much takes turns, and keeps nobody waiting who has little."""

from itertools import groupby
from random import Random

import pytest
from meshworld.door import MemoryDoor
from meshworld.world import World

from lictor.connect.proxy.pouring import AT_ONCE, BUFFERS, ROUND, Pouring
from lictor.connect.proxy.streams import BUFFER_BYTES


class Flood:
    def __init__(self, poured, buffers=10_000):
        self.poured = poured
        self.buffers = buffers

    def pour(self):
        self.poured.append(self)
        self.buffers -= 1
        return self.buffers > 0


class Door(MemoryDoor):
    """Has one turn at a time."""

    def __init__(self):
        super().__init__(wall=0.0)
        self.due = []

    def last(self, action):
        self.due.append(action)

    def turn(self, pouring, floods):
        for one in floods:
            pouring.join(one)
        self.due.pop()()
        assert not self.due


def under_way(count):
    door, poured = Door(), []
    pouring, floods = Pouring(door), [Flood(poured) for _ in range(count)]
    for _ in range(BUFFERS // AT_ONCE):
        door.turn(pouring, floods)
    poured.clear()
    return door, pouring, floods, poured


@pytest.mark.parametrize(("count", "share"), [(3, BUFFERS), (ROUND // 4, 4), (ROUND * 2, 1)])
def test_all_get_the_same_and_sockets_are_looked_at_meanwhile(count, share):
    door, pouring, floods, poured = under_way(count)
    for turns in range(1, count * share // AT_ONCE + 1):
        door.turn(pouring, floods)
        assert len(poured) == turns * AT_ONCE
    assert {one: len(list(run)) for one, run in groupby(poured)} == dict.fromkeys(floods, share)


def test_who_has_one_buffer_does_not_queue():
    door, pouring, floods, poured = under_way(3)
    little = Flood(poured, 1)
    door.turn(pouring, [*floods, little])
    assert poured[0] is little
    assert little not in poured[1:]


def test_who_has_ended_has_no_turn():
    door, pouring, (stays, ends), poured = under_way(2)
    pouring.forget(ends)
    door.turn(pouring, [stays])
    assert set(poured) == {stays}


def test_who_fails_leaves_its_turn_to_the_next():
    door, pouring, (stays, fails), poured = under_way(2)
    caught = []
    door.caught = lambda called, error: caught.append((called.__self__, type(error)))
    fails.buffers = None
    door.turn(pouring, [stays, fails])
    assert caught == [(fails, TypeError)]
    assert poured[1:] == [stays] * (AT_ONCE - 1)


def test_floods_arrive_whole_both_ways_and_their_ends_behind_them():
    size = (BUFFERS + 3) * BUFFER_BYTES + 7
    world = World(capacity=2 * size)
    peers = [world.web() for _ in range(3)]
    contents = [Random(seed).randbytes(size) for seed in range(3)]
    for peer, app, content in zip(peers, world.applications, contents, strict=True):
        peer.tls.write(content)
        peer.end.send(peer.outgoing.read())
        app.send(content[::-1])
        app.shutdown(1)
    world.settle()
    for peer, app, content in zip(peers, world.applications, contents, strict=True):
        assert app.read() == content
        assert peer.go_on().received == content[::-1]
        peer.goodbye()
    assert not world.worker.standing.crowd
