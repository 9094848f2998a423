"""Who is healthy, who may vote and who is removed: decisions alone, with their reasons."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.raft.config import UNKNOWN_AGE
from lictor.raft.membership import Configuration
from lictor.registry.cluster.autopilot import (
    Health,
    Removal,
    ServerMember,
    Stats,
    assess,
    failure_tolerance,
    promotion,
    removal,
    settings_of,
    unhealthy_reason,
)
from lictor.registry.config.sections import Autopilot

SETTINGS = settings_of(Autopilot())
LED = Stats(0.0, 7, 1000)


def server(raft_id, status="alive", **changes):
    plain = ServerMember(
        raft_id=raft_id,
        name=f"s{raft_id}",
        node_id=f"id-{raft_id}",
        address=f"10.0.0.{raft_id}:8300",
        status=status,
    )
    return msgspec.structs.replace(plain, **changes)


def healthy(raft_id, *, since=0.0, voter=False, **changes):
    return Health(
        server=server(raft_id, **changes),
        leader=False,
        voter=voter,
        stats=LED,
        healthy=True,
        reason="",
        since=since,
    )


def test_the_settings_of_an_agent_are_kept_in_nanoseconds():
    assert SETTINGS.last_contact_threshold == 200_000_000
    assert SETTINGS.server_stabilization_time == 10_000_000_000


@pytest.mark.parametrize(
    ("status", "stats", "reason"),
    [
        ("alive", Stats(0.2, 7, 750), ""),
        ("alive", Stats(0.0, 7, 1001), ""),
        ("failed", Stats(0.0, 7, 1000), "serf status is failed"),
        ("none", None, "serf status is none"),
        ("alive", None, "it does not answer"),
        ("alive", Stats(0.201, 7, 1000), "it heard from the leader 0.201 s ago"),
        (
            "alive",
            Stats(UNKNOWN_AGE, 0, 0),
            "it has not caught up with the leader since it started",
        ),
        ("alive", Stats(0.0, 6, 1000), "its log ends in term 6, the leader's in 7"),
        ("alive", Stats(0.0, 7, 749), "it trails by 251 entries"),
    ],
)
def test_an_unhealthy_server_has_a_reason(status, stats, reason):
    assert unhealthy_reason(status, stats, led=LED, settings=SETTINGS) == reason


def look(before, *, stats, now, seen=None, voters=(1, 2, 3), matched=None):
    return assess(
        before,
        Configuration(voters=voters),
        seen={each.raft_id: each for each in seen or map(server, voters)},
        stats={1: LED, **stats},
        leader=1,
        settings=SETTINGS,
        now=now,
        wall=1_000_000 + now,
        matched=matched or {},
    )


def test_stable_since_is_the_time_of_the_last_health_change():
    well, slow = Stats(0.0, 7, 1000), Stats(5.0, 7, 1000)
    first = look({}, stats={2: well, 3: slow}, now=10.0)
    assert [each.healthy for each in first.values()] == [True, True, False]
    second = look(first, stats={2: well, 3: slow}, now=11.0)
    assert [each.since for each in second.values()] == [10.0, 10.0, 10.0]
    third = look(second, stats={2: slow, 3: well}, now=12.0)
    assert [(each.healthy, each.since) for each in third.values()] == [
        (True, 10.0),
        (False, 12.0),
        (True, 12.0),
    ]
    assert third[2].since_wall == 1_000_012.0


def test_a_silent_server_keeps_its_index_and_the_time_at_which_it_stopped():
    well = Stats(0.0, 7, 1000)
    first = look({}, stats={2: well, 3: Stats(0.125, 7, 990)}, now=10.0)
    silent = look(first, stats={2: well}, now=11.0, matched={3: 995})
    later = look(silent, stats={2: well}, now=20.0, matched={3: 995})
    assert (later[3].healthy, later[3].since, later[3].stats) == (False, 11.0, None)
    assert later[3].last_known == Stats(10.125, 7, 995)
    back = look(later, stats={2: well, 3: well}, now=22.0)
    assert (back[3].healthy, back[3].since, back[3].last_known) == (True, 22.0, well)


def test_nothing_is_known_of_a_server_that_has_never_answered_this_leader():
    found = look(look({}, stats={}, now=10.0), stats={}, now=11.0)
    assert (found[3].last_known, found[3].since) == (None, None)


def test_a_raft_member_unknown_to_gossip_is_still_listed():
    found = look({}, stats={}, now=0.0, seen=[server(1)])
    assert (found[2].server.status, found[2].server.name, found[2].healthy) == ("none", "", False)


@pytest.mark.parametrize(
    ("voters", "unhealthy", "tolerance"),
    [(1, 0, 0), (3, 0, 1), (3, 1, 0), (4, 0, 1), (5, 0, 2), (5, 1, 1), (5, 3, 0)],
)
def test_failure_tolerance_is_computed(voters, unhealthy, tolerance):
    found = [healthy(number, voter=True) for number in range(voters)]
    found += [healthy(9)]  # a learner's health counts for nothing
    for number in range(unhealthy):
        found[number] = msgspec.structs.replace(found[number], healthy=False)
    assert failure_tolerance(found) == tolerance


@pytest.mark.parametrize(
    ("health", "now", "promoted"),
    [
        ([healthy(2)], 10.0, 2),
        ([healthy(2, since=0.1)], 10.0, None),
        ([healthy(2, since=None)], 99.0, None),
        ([msgspec.structs.replace(healthy(2), healthy=False, reason="ill")], 99.0, None),
        ([healthy(2, read_replica=True)], 99.0, None),
        ([healthy(2, read_replica=True), healthy(3)], 99.0, 3),
        ([], 99.0, None),
    ],
)
def test_a_learner_votes_once_it_was_healthy_long_enough(health, now, promoted):
    configuration = Configuration(voters=(1,), learners=(2, 3))
    found = promotion(
        configuration, {each.server.raft_id: each for each in health}, SETTINGS, now=now
    )
    assert found.raft_id == promoted
    assert found.reason


@pytest.mark.parametrize(
    ("voters", "expect", "at_once"),
    [(2, 3, True), (2, 0, True), (4, 5, True), (1, 3, False), (3, 5, False), (4, 3, False)],
)
def test_a_missing_voter_that_does_not_raise_the_quorum_is_promoted_at_once(
    voters, expect, at_once
):
    configuration = Configuration(voters=tuple(range(1, voters + 1)), learners=(9,))
    found = promotion(configuration, {9: healthy(9)}, SETTINGS, now=0.0, expect=expect)
    assert (found.raft_id == 9) == at_once


def removed(voters, dead, *, learners=0, expect=0, **settings):
    """What is decided where the last ``dead`` of so many voters are dead, or learners."""
    configuration = Configuration(
        voters=tuple(range(1, voters + 1)), learners=tuple(range(101, 101 + learners))
    )
    return removal(
        configuration,
        [server(number, "failed") for number in dead],
        msgspec.structs.replace(SETTINGS, **settings),
        expect=expect,
    )


@pytest.mark.parametrize(
    ("voters", "dead", "settings", "gone"),
    [
        (3, [3], {}, None),
        (3, [3], {"expect": 3}, None),
        (3, [3], {"expect": 2}, None),
        (3, [3], {"expect": 3, "min_quorum": 2}, 3),
        (4, [4], {"expect": 3}, 4),
        (4, [4], {"expect": 5}, 4),  # shrunk to three, and one of them was replaced
        (5, [5], {}, None),
        (5, [5], {"expect": 5}, None),
        (5, [5], {"expect": 3}, 5),
        (6, [5, 6], {"expect": 5}, 5),
        (6, [6], {}, 6),
        (3, [3], {"cleanup_dead_servers": False}, None),
        (3, [3], {"min_quorum": 3}, None),
        (3, [3], {"min_quorum": 2}, 3),
        (3, [2, 3], {}, None),
        (4, [4], {}, 4),
        (4, [3, 4], {}, None),
        (5, [4, 5], {"expect": 3}, 4),
        (5, [3, 4, 5], {}, None),
        (5, [4, 5], {"min_quorum": 4}, None),
        (2, [2], {}, None),
        (1, [1], {}, None),
        (3, [], {}, None),
    ],
)
def test_dead_voters_are_removed_while_a_majority_remains(voters, dead, settings, gone):
    found = removed(voters, dead, **settings)
    assert (found.server.raft_id if found.server else None) == gone
    assert found.reason


def test_a_dead_learner_can_always_go():
    found = removed(3, [2, 3, 101], learners=1, min_quorum=3)
    assert found == Removal(server(101, "failed"), "it is dead and has no vote")


@given(voters=st.integers(1, 9), dead=st.integers(0, 9), min_quorum=st.integers(0, 9))
def test_repeated_removal_never_loses_the_majority(voters, dead, min_quorum):
    dead = min(dead, voters)
    everybody = list(range(1, voters + 1))
    gone = everybody[voters - dead :]
    alive = voters - dead
    while True:
        found = removal(
            Configuration(voters=tuple(everybody)),
            [server(number, "failed") for number in gone],
            msgspec.structs.replace(SETTINGS, min_quorum=min_quorum),
        )
        if found.server is None:
            break
        assert alive >= len(everybody) // 2 + 1, "a minority removed servers"
        everybody.remove(found.server.raft_id)
        gone.remove(found.server.raft_id)
        assert len(everybody) >= min_quorum
    assert everybody
