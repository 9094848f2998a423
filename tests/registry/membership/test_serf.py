"""Intents, tags, events, queries and keys, in small pools in virtual time."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.errors import EventTooLarge, MembershipError
from lictor.registry.membership.events import MemberChange, QueryReceived, UserEvent
from lictor.registry.membership.messages import Alive, Dead, Kind, PushPull, encode
from lictor.registry.membership.serf import messages as serf_messages
from lictor.registry.membership.serf.members import MAX_INTENTS
from lictor.registry.membership.serf.messages import JoinIntent, LeaveIntent, UserEventMessage

from .pools import SimulatedPool

UNKNOWN_PEER = ("10.9.9.9", 7946)
USER = bytes((Kind.USER,))


def user_events(node):
    return [event.name for _, event in node.events if isinstance(event, UserEvent)]


def leave(pool, name):
    core = pool[name].serf
    core.intend_to_leave(now=pool.now, done=lambda: None)
    pool.settle(pool[name])
    pool.run(3)
    core.swim.leave(now=pool.now, done=lambda: None)
    pool.settle(pool[name])
    pool.run(3)
    pool.kill(name)


def query(pool, name, what, payload=b"", **options):
    options.setdefault("timeout", 3.0)
    core = pool[name].serf
    pending = core.queries.ask(what, payload, now=pool.now, changed=lambda: None, **options)
    pool.settle(pool[name])
    pool.run(options["timeout"] + 0.1)
    assert pending.over
    return pending


def test_members_that_never_met_meet_through_one_that_both_know():
    pool = SimulatedPool(5, joined=False)
    for name in ("n1", "n2", "n3", "n4"):
        pool.exchange(name, "n0")
    pool.run(5)
    alive = dict.fromkeys(pool.nodes, "alive")
    assert all(node.statuses() == alive for node in pool.nodes.values())


def test_a_graceful_leave_is_not_a_failure():
    pool = SimulatedPool(5)
    leave(pool, "n2")
    for name in ("n0", "n1", "n3", "n4"):
        assert pool[name].statuses()["n2"] == "left"
        assert pool[name].changes(MemberChange.FAILED) == []
        assert pool[name].changes(MemberChange.LEAVE) == ["n2"]


def test_a_push_pull_that_overtakes_a_leave_intent_does_not_cancel_it():
    pool = SimulatedPool(2)
    pool["n0"].serf.intend_to_leave(now=pool.now, done=lambda: None)
    pool.exchange("n0", "n1", join=False)
    pool.run(1)
    assert pool["n1"].statuses()["n0"] == "leaving"


def test_force_leave_turns_failed_into_left_everywhere_and_prune_forgets():
    pool = SimulatedPool(5)
    for name, prune, expected in (("n3", False, "left"), ("n4", True, None)):
        pool.kill(name)
        pool.run(60)
        assert pool["n1"].statuses()[name] == "failed"
        pool["n0"].serf.force_leave(name, prune=prune, now=pool.now, done=lambda: None)
        pool.settle(pool["n0"])
        pool.run(3)
        assert [pool[n].statuses().get(name) for n in ("n0", "n1", "n2")] == [expected] * 3


def test_a_live_member_refutes_force_leave():
    pool = SimulatedPool(4)
    pool.run(1)
    pool["n0"].serf.force_leave("n2", prune=False, now=pool.now, done=lambda: None)
    pool.settle(pool["n0"])
    pool.run(5)
    assert all(node.statuses()["n2"] == "alive" for node in pool.nodes.values())


@given(order=st.permutations([(3, True), (5, False), (7, True), (9, False)]))
def test_the_latest_intent_wins_whatever_the_order(order):
    pool = SimulatedPool(2)
    roster = pool["n0"].serf.roster
    for ltime, leaving in order:
        if leaving:
            roster.leave_intent(LeaveIntent(ltime, "n1"), now=pool.now)
        else:
            roster.join_intent(JoinIntent(ltime, "n1"), now=pool.now)
    assert pool["n0"].statuses()["n1"] == "alive"


def test_failed_members_are_forgotten_after_their_time():
    pool = SimulatedPool(3, config=PoolConfig(reconnect_timeout=100.0))
    pool.kill("n2")
    pool.run(60)
    assert pool["n0"].statuses()["n2"] == "failed"
    pool.run(120)
    assert "n2" not in pool["n0"].statuses()
    assert pool["n0"].changes(MemberChange.REAP) == ["n2"]


def test_new_tags_reach_every_member():
    pool = SimulatedPool(4)
    pool["n1"].serf.describe({"role": "db"}, now=pool.now)
    pool.settle(pool["n1"])
    pool.run(3)
    for node in pool.nodes.values():
        assert node.serf.roster.by_name["n1"].member.tags == {"role": "db"}
        assert node.changes(MemberChange.UPDATE) == ["n1"]


def test_tags_that_do_not_fit_are_refused():
    pool = SimulatedPool(1)
    with pytest.raises(MembershipError, match=r"tags.*512 bytes"):
        pool["n0"].serf.describe({"a": "x" * 600}, now=pool.now)


def test_a_user_event_is_delivered_once_to_every_member():
    pool = SimulatedPool(6)
    pool["n1"].serf.user_event("deploy", b"1", coalesce=False, now=pool.now)
    pool.settle(pool["n1"])
    pool.run(5)
    assert all(user_events(node) == ["deploy"] for node in pool.nodes.values())


@pytest.mark.parametrize("seed", range(8))
def test_gossip_to_dead_members_does_not_use_up_an_event(seed):
    pool = SimulatedPool(6, seed=seed)
    dead = ["n2", "n3", "n4", "n5"]
    for name in dead:
        pool.kill(name)
        verdict = encode(Dead(pool[name].serf.swim.own.incarnation, name, "n1"))
        pool["n0"].serf.receive(verdict, UNKNOWN_PEER, now=pool.now)
    pool.settle(pool["n0"])
    assert pool.run(5, until=lambda: pool["n0"].changes(MemberChange.FAILED) == dead)
    for number in range(5):
        pool["n0"].serf.user_event(f"e{number}", b"", coalesce=False, now=pool.now)
        pool.settle(pool["n0"])
        pool.run(2)
    assert user_events(pool["n1"]) == user_events(pool["n0"])


def test_a_replayed_user_event_is_delivered_once():
    pool = SimulatedPool(2)
    content = USER + serf_messages.encode(UserEventMessage(4, "deploy", b"1"))
    for _ in range(50):
        pool["n0"].serf.receive(content, UNKNOWN_PEER, now=pool.now)
    pool.settle(pool["n0"])
    pool.run(3)
    assert user_events(pool["n0"]) == ["deploy"]
    assert len(pool["n0"].serf.event_queue) <= 1


def test_a_late_joiner_gets_old_events_only_on_request():
    pool = SimulatedPool(2)
    pool["n0"].serf.user_event("old", b"", coalesce=False, now=pool.now)
    pool.settle(pool["n0"])
    pool.run(10)
    pool.add("wants")
    pool.exchange("wants", "n0")
    pool.add("ignores").serf.ignoring_old_events = True
    pool.exchange("ignores", "n0")
    pool["ignores"].serf.ignoring_old_events = False
    pool["n0"].serf.user_event("new", b"", coalesce=False, now=pool.now)
    pool.settle(pool["n0"])
    pool.run(10)
    assert user_events(pool["wants"]) == ["old", "new"]
    assert user_events(pool["ignores"]) == ["new"]


def test_a_join_after_thousands_left_gets_the_remaining_state():
    pool = SimulatedPool(1)
    old = pool["n0"].serf
    old.user_event("deploy", b"", coalesce=False, now=pool.now)
    view = serf_messages.decode(old.local_view(join=True, now=pool.now).user_state)
    gone = [f"gone{number}" for number in range(MAX_INTENTS + 1)]
    times = {**dict.fromkeys(gone, 7), **view.status_ltimes}
    state = msgspec.structs.replace(view, status_ltimes=times, left_members=gone)
    pool.add("late")
    push_pull = PushPull((), serf_messages.encode(state), join=True)
    pool.merge(pool["late"], push_pull)
    pool.settle(pool["late"])
    assert user_events(pool["late"]) == ["deploy"]


def test_an_event_that_does_not_fit_is_refused():
    pool = SimulatedPool(1)
    with pytest.raises(EventTooLarge, match=r"payload.*512 bytes"):
        pool["n0"].serf.user_event("x", b"y" * 512, coalesce=False, now=pool.now)


@pytest.mark.parametrize("relay_factor", [0, 2])
def test_a_query_gathers_acks_and_answers(relay_factor):
    pool = SimulatedPool(5)
    core = pool["n0"].serf
    pending = core.queries.ask(
        "load",
        b"q",
        now=pool.now,
        changed=lambda: None,
        ack=True,
        relay_factor=relay_factor,
        timeout=4.0,
    )
    pool.settle(pool["n0"])
    pool.run(2)
    for node in pool.nodes.values():
        (received,) = [event for _, event in node.events if isinstance(event, QueryReceived)]
        node.serf.queries.respond(received, node.serf.name.encode(), now=pool.now)
        pool.settle(node)
    pool.run(1)
    assert pending.acks == set(pool.nodes)
    assert pending.responses == {name: name.encode() for name in pool.nodes}


def test_a_query_reaches_only_members_that_match_its_filters():
    pool = SimulatedPool(3)
    pool["n1"].serf.describe({"role": "db"}, now=pool.now)
    pool.settle(pool["n1"])
    assert query(pool, "n0", "a", ack=True, tags={"role": "^d"}).acks == {"n1"}
    assert query(pool, "n0", "b", ack=True, nodes=("n2", "n0")).acks == {"n0", "n2"}


def test_an_answer_after_the_deadline_is_refused():
    pool = SimulatedPool(2)
    query(pool, "n0", "late", timeout=1.0)
    pool.run(2)  # it came to n1 a little later, and so does its end
    received = next(event for _, event in pool["n1"].events if isinstance(event, QueryReceived))
    with pytest.raises(MembershipError, match="expired"):
        pool["n1"].serf.queries.respond(received, b"", now=pool.now)


def test_round_trip_times_are_estimated():
    pool = SimulatedPool(4, latency=(0.010, 0.010))
    pool.run(120)
    one, other = (pool[name].serf.distances.own for name in ("n1", "n2"))
    assert one.distance(other) == pytest.approx(0.020, rel=0.3)


@settings(max_examples=300)
@given(content=st.binary(max_size=200), kind=st.integers(0, 13), inner=st.integers(0, 10))
def test_garbage_is_dropped_and_leaves_nothing_behind(content, kind, inner):
    pool = SimulatedPool(2)
    core = pool["n0"].serf
    for message in (content, bytes((kind,)) + content, USER + bytes((inner,)) + content):
        core.receive(message, UNKNOWN_PEER, now=pool.now)
    pool.settle(pool["n0"])
    assert pool["n0"].dropped
    assert set(pool["n0"].statuses()) == {"n0", "n1"}


def test_unauthenticated_peers_cannot_exhaust_memory():
    pool = SimulatedPool(1, config=PoolConfig(max_members=50))
    core = pool["n0"].serf
    own = core.swim.own
    for number in range(200):
        alive = Alive(1, f"x{number}", b"\x0a\x09\x09\x09", 7946, own.meta, own.vsn)
        core.receive(encode(alive), UNKNOWN_PEER, now=pool.now)
    for number in range(6000):
        intent = serf_messages.encode(JoinIntent(5, f"y{number}"))
        core.receive(USER + intent, UNKNOWN_PEER, now=pool.now)
    assert len(core.swim.peers) == 50
    assert len(core.roster._intents) <= 4096
    assert len(core.intent_queue) <= pool.config.queue_depth


SHORT = PoolConfig(reconnect_timeout=120.0, tombstone_timeout=60.0, flap_timeout=60.0)


def test_failed_members_are_retried_until_they_are_reaped():
    pool = SimulatedPool(3, config=SHORT)
    pool.kill("n2")
    assert pool.run(60, until=lambda: pool["n0"].statuses()["n2"] == "failed")
    pool.run(SHORT.reconnect_timeout - 20)
    assert pool["n0"].statuses()["n2"] == "failed"
    pool.run(20 + 2 * SHORT.reap_interval)
    for name in ("n0", "n1"):
        assert "n2" not in pool[name].statuses()
        assert pool[name].changes(MemberChange.REAP) == ["n2"]


def test_a_member_that_left_is_forgotten_when_its_tombstone_is_old():
    pool = SimulatedPool(3, config=SHORT)
    pool["n2"].serf.intend_to_leave(now=pool.now, done=lambda: None)
    pool["n2"].serf.swim.leave(now=pool.now, done=lambda: None)
    pool.settle(pool["n2"])
    assert pool.run(20, until=lambda: pool["n0"].statuses()["n2"] == "left")
    pool.kill("n2")
    pool.run(SHORT.tombstone_timeout + 2 * SHORT.reap_interval)
    assert set(pool["n0"].statuses()) == {"n0", "n1"}


def test_a_member_that_comes_and_goes_is_delivered_once_each_time_and_counted():
    pool = SimulatedPool(4, config=SHORT)
    for round_ in range(3):
        for other in ("n0", "n1", "n2"):
            pool.cut.add(frozenset((other, "n3")))
        assert pool.run(80, until=lambda: pool["n0"].statuses()["n3"] == "failed")
        pool.cut.clear()
        pool.exchange("n3", "n1")
        assert pool.run(40, until=lambda: pool["n0"].statuses()["n3"] == "alive")
        assert pool["n0"].changes(MemberChange.FAILED) == ["n3"] * (round_ + 1)
        assert pool["n0"].changes(MemberChange.JOIN) == ["n3"] * (round_ + 1)
    assert pool["n0"].serf.roster.flaps == 3
