"""The arithmetic of a lock, in virtual time: the holder's lease against the leader's."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from lictor.client.core.lease import TIMING, Lease
from lictor.registry.server.leader.session_leases import LEASE_FACTOR, SessionLeases

STEP = TIMING.retry
HORIZON = 120.0
FOREVER = 1e6


def play(*, outage, requests_wait, answers_wait=0.0, elections=(), destroyed=FOREVER):
    """When the holder's child is dead at the latest, and when the servers end its session.

    A renewal sent during ``outage`` arrives when that is over, or never; an answer takes
    ``answers_wait``. ``None`` stands for "not within the horizon".
    """
    lease, leader = Lease(TIMING, sent=0.0), SessionLeases()
    leader.renew("s", ttl=TIMING.ttl, now=0.0)
    assert lease.begin_use(0.0)
    requests, answers, dead, ended = [], [], None, None
    for now in (tick * STEP for tick in range(int(HORIZON / STEP))):
        if ended is None and (now >= destroyed or leader.expire(now=now)):
            ended = now
        if any(now <= at < now + STEP for at in elections):
            leader.renew("s", ttl=TIMING.ttl, now=now)
        if lease.is_due(now) and dead is None:
            cut = outage[0] <= now < outage[1]
            requests.append((now, now if not cut else outage[1] if requests_wait else FOREVER))
        for sent in [sent for sent, arrives in requests if now <= arrives < now + STEP]:
            if ended is None:
                leader.renew("s", ttl=TIMING.ttl, now=now)
                answers.append((sent, now + answers_wait))
        for sent in [sent for sent, arrives in answers if now <= arrives < now + STEP]:
            lease.confirm(sent=sent, now=now)
        if dead is None and lease.is_lost(now):
            dead = lease.expires - TIMING.ttl + TIMING.ended_by
    return dead, ended


instants = st.floats(0, 40)


@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    begins=instants,
    lasts=st.floats(0, 100),
    requests_wait=st.booleans(),
    answers_wait=st.floats(0, 40),
    elections=st.lists(instants, max_size=3),
    destroyed=instants | st.just(FOREVER),
)
@example(4, 100, True, 0, [], FOREVER).via("a frozen agent")
@example(4, 100, False, 0, [], FOREVER).via("a silent partition")
@example(4, 100, False, 0, [5], FOREVER).via("a leader that is lost with the holder")
@example(3.5, 100, False, 0, [], 3.5).via("a node that is deregistered as it is cut off")
def test_the_child_is_dead_before_another_can_acquire(
    begins, lasts, requests_wait, answers_wait, elections, destroyed
):
    dead, ended = play(
        outage=(begins, begins + lasts),
        requests_wait=requests_wait,
        answers_wait=answers_wait,
        elections=elections,
        destroyed=destroyed,
    )
    if ended is not None:
        # an expiry needs no lock delay, so it holds against any client of a semaphore
        assert dead < ended + (TIMING.lock_delay if ended >= destroyed else 0.0)


@pytest.mark.parametrize("begins", [tick * STEP for tick in range(1, 8)])
def test_an_election_or_a_restart_of_eleven_seconds_costs_no_lock(begins):
    outage = (begins, begins + 11)
    assert play(outage=outage, requests_wait=False, elections=[outage[1]]) == (None, None)


def test_the_deadlines_leave_a_margin():
    assert TIMING.ended_by + 1.5 <= TIMING.lock_delay <= LEASE_FACTOR * TIMING.ttl


def test_a_renewal_counts_from_when_it_was_sent():
    lease = Lease(TIMING, sent=0.0)
    lease.confirm(sent=3.0, now=14.0)
    lease.confirm(sent=2.0, now=14.5)
    assert lease.expires == 18.0


def test_a_lease_that_ran_out_is_revived_only_before_it_is_used():
    lease = Lease(TIMING, sent=0.0)
    assert not lease.begin_use(8.0)
    lease.confirm(sent=20.0, now=20.0)
    assert lease.begin_use(20.0)
    lease.confirm(sent=34.0, now=35.0)
    assert lease.is_lost(35.0)
