"""A node at a second address: a move, a clone, or outdated gossip."""

import pytest

from lictor.registry.membership.events import MemberChange, NameConflict
from lictor.registry.membership.messages import PushPull

from .pools import SimulatedPool

TAGS = {"id": "one"}


def pool_with_node(size, **options):
    """A pool, and its member ``x``, which has a node ID and a high incarnation."""
    pool = SimulatedPool(size, joined=False, **options)
    node = pool.add("x", TAGS)
    for _ in range(5):
        node.serf.describe(TAGS, now=pool.now)
    pool.know_each_other()
    return pool, node


def start_again(pool, tags=TAGS):
    node = pool.add("x", tags)
    pool.exchange("x", "n0")
    return node


def is_known_at(pool, node):
    others = (each for name, each in pool.nodes.items() if name != "x")
    members = (each.serf.roster.by_name["x"].member for each in others)
    expected = (*node.serf.swim.own.address, "ALIVE")
    return all((it.address, it.port, it.status.name) == expected for it in members)


@pytest.mark.parametrize(
    ("size", "loss"), [(3, 0.0), (30, 0.05), pytest.param(100, 0.0, marks=pytest.mark.slow)]
)
@pytest.mark.parametrize("downtime", [0.0, 3.0, 15.0, 60.0])
def test_every_member_follows_a_move_within_five_seconds(size, loss, downtime):
    pool, _ = pool_with_node(size, loss=loss)
    pool.kill("x")
    pool.run(downtime)
    moved = start_again(pool)
    assert pool.run(5.0, until=lambda: is_known_at(pool, moved))


def test_the_tags_of_a_moved_node_still_spread():
    pool, _ = pool_with_node(5)
    pool.kill("x")
    moved = start_again(pool)
    pool.run(5.0)
    moved.serf.describe(TAGS | {"new": "1"}, now=pool.now)
    pool.settle(moved)
    pool.run(2.0)
    assert pool["n3"].serf.roster.by_name["x"].member.tags["new"] == "1"


@pytest.mark.parametrize("is_running", [True, False])
def test_outdated_gossip_does_not_move_a_node_back(is_running):
    pool, former = pool_with_node(3)
    outdated = PushPull([former.serf.swim.own.snapshot()])
    pool.kill("x")
    moved = start_again(pool)
    pool.run(5.0)
    moved.alive = is_running
    pool["n0"].events.clear()
    for _ in range(90):
        pool.merge(pool["n0"], outdated)
        pool.settle(pool["n0"])
        pool.run(1.0)
        member = pool["n0"].serf.roster.by_name["x"].member
        assert (member.address, member.port) == moved.serf.swim.own.address
    assert not pool["n0"].changes(MemberChange.JOIN)
    assert not [it for _, it in pool["n0"].events if isinstance(it, NameConflict)]


@pytest.mark.parametrize("cut", ["", "n0", "x"])
def test_a_clone_stays_out_and_the_pool_becomes_quiet(cut):
    pool, original = pool_with_node(5)
    if cut:  # one member cannot reach the original, or the clone cannot
        pool.cut.add(frozenset(("x", cut)))
    clone = pool.add("x", TAGS)
    pool.exchange("x", "n1")
    pool.run(10.0)
    incarnations = [each.serf.swim.own.incarnation for each in (original, clone)]
    for _ in range(60):
        pool.run(1.0)
        assert is_known_at(pool, original)
    assert [each.serf.swim.own.incarnation for each in (original, clone)] == incarnations
    assert any(isinstance(it, NameConflict) for _, it in pool["n1"].events)
    assert clone.serf.swim.member_states.moves.may_be_clone
    assert not original.serf.swim.member_states.moves.may_be_clone


def test_a_move_may_overlap_with_the_former_process_for_a_moment():
    pool, former = pool_with_node(5)
    moved = start_again(pool)
    pool.run(0.5)
    former.alive = False
    assert pool.run(5.0, until=lambda: is_known_at(pool, moved))


@pytest.mark.parametrize("seed", range(5))
def test_a_refused_process_gets_the_name_30_s_after_the_member_has_failed(seed):
    pool, holder = pool_with_node(5, seed=seed)
    refused = start_again(pool)
    pool.run(10.0 + 5 * seed)
    holder.alive = False
    others = [node for name, node in pool.nodes.items() if name != "x"]
    assert pool.run(40.0, until=lambda: all(each.statuses()["x"] == "failed" for each in others))
    assert not pool.run(20.0, until=lambda: is_known_at(pool, refused))
    assert pool.run(12.0, until=lambda: is_known_at(pool, refused))


@pytest.mark.parametrize("tags", [{"id": "other"}, {"role": "node"}])
def test_another_node_does_not_get_the_name_at_once(tags):
    pool, _ = pool_with_node(3)
    pool.kill("x")
    other = start_again(pool, tags)
    assert not pool.run(25.0, until=lambda: is_known_at(pool, other))
    assert pool.run(90.0, until=lambda: is_known_at(pool, other))
