"""What a leader does, it does as long as it leads: no longer, and no less."""

import pytest
from support.catalog import OTHER, SESSION, node, session
from support.scenarios import run_by

from lictor.raft.simulation.world import World
from lictor.registry.errors import Overloaded
from lictor.registry.fsm.fsm import FSM
from lictor.registry.membership.coordinates import Coordinate
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import (
    DeregisterEntity,
    RegisterEntity,
    UpdateCoordinates,
)
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.records import NodeCoordinate
from lictor.registry.server.leader.coordinates import CoordinateBatcher, CoordinateLimits
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.server.leader.session_ttl import SessionExpiry


def play(story):
    with World(seed=1) as world:
        return world.run(story(world.host("n").clock))


@run_by(play)
async def test_a_routine_ends_with_leadership(clock):
    done = []

    async def work():
        while True:
            await clock.sleep(1.0)
            done.append(clock.now())

    routine = LeaderRoutine("test")
    routine.begin(work)
    routine.begin(work)  # held already
    await clock.sleep(2.5)
    await routine.end()
    assert not routine.is_running
    await clock.sleep(5.0)
    assert len(done) == 2


@run_by(play)
async def test_leadership_lost_and_regained_at_once_restarts_the_routine(clock):
    done = []

    async def work():
        while True:
            await clock.sleep(1.0)
            done.append(clock.now())

    routine = LeaderRoutine("test")
    routine.begin(work)
    leaving = routine.end()
    routine.begin(work)
    await leaving
    assert routine.is_running
    await clock.sleep(2.5)
    await routine.end()
    assert len(done) == 2


@run_by(play)
async def test_sessions_expire_under_a_leader_that_had_just_stepped_down(clock):
    ended = []

    async def submit(command):
        ended.append(command)

    machine = FSM()
    machine.state.sessions.extend([session(SESSION, "n1", ttl="10s")])
    keeper = SessionExpiry(machine, clock, submit)
    keeper.lead()
    leaving = keeper.step_down()
    keeper.lead()
    await leaving
    await clock.sleep(60.0)
    await keeper.step_down()
    assert ended == [DestroySession(SESSION)]


@run_by(play)
async def test_sessions_that_are_due_together_end_together(clock):
    """Their locks are waited for, and each end is a write to disk."""
    ended = []

    async def submit(_):
        await clock.sleep(1.0)
        ended.append(clock.now() - began)

    machine = FSM()
    machine.state.sessions.extend([session(one, "n1", ttl="10s") for one in (SESSION, OTHER)])
    keeper = SessionExpiry(machine, clock, submit)
    began = clock.now()
    keeper.lead()
    await clock.sleep(25.0)
    await keeper.step_down()
    assert ended == [21.0, 21.0]


@run_by(play)
async def test_an_unparsable_ttl_does_not_stop_the_leader(clock):
    """One that came with a restored snapshot would crash each new leader."""
    ended = []

    async def submit(command):
        ended.append(command)

    machine = FSM()
    odd = session(OTHER, "n1", ttl="soon")
    machine.state.sessions.extend([odd, session(SESSION, "n1", ttl="10s")])
    keeper = SessionExpiry(machine, clock, submit)
    keeper.lead()
    keeper.renew(odd)
    await clock.sleep(60.0)
    await keeper.step_down()
    assert ended == [DestroySession(SESSION)]


@run_by(play)
async def test_a_session_that_is_renewed_while_another_is_ended_lives(clock):
    """Many may be due at once, and each expiry is a write that a client waits for."""
    late = session(OTHER, "n1", ttl="10s")
    ended = []

    async def submit(command):
        if not ended:
            keeper.renew(late)
        ended.append((clock.now() - began, command))

    machine = FSM()
    machine.state.sessions.extend([session(SESSION, "n1", ttl="10s"), late])
    keeper = SessionExpiry(machine, clock, submit)
    began = clock.now()
    keeper.lead()
    await clock.sleep(60.0)
    await keeper.step_down()
    assert ended == [(20.0, DestroySession(SESSION)), (40.0, DestroySession(OTHER))]


@run_by(play)
async def test_a_session_that_is_renewed_while_it_cannot_be_ended_lives(clock):
    due = session(SESSION, "n1", ttl="10s")
    ended = []

    async def submit(command):
        if not ended:
            keeper.renew(due)
            ended.append(clock.now() - began)
            raise Overloaded("too many proposals are waiting")
        ended.append(clock.now() - began)

    machine = FSM()
    machine.state.sessions.extend([due])
    keeper = SessionExpiry(machine, clock, submit)
    began = clock.now()
    keeper.lead()
    await clock.sleep(60.0)
    await keeper.step_down()
    assert ended == [20.0, 40.0]


@run_by(play)
async def test_coordinates_are_written_by_a_leader_that_had_just_stepped_down(clock):
    coordinate = NodeCoordinate(node="a", coord=Coordinate())
    written = []

    async def submit(command):
        written.append(command)

    keeper = CoordinateBatcher(clock, submit, CoordinateLimits(period=5.0))
    keeper.lead()
    leaving = keeper.step_down()
    keeper.lead()
    await leaving
    keeper.note(coordinate)
    await clock.sleep(60.0)
    await keeper.step_down()
    assert written == [UpdateCoordinates((coordinate,))]


@pytest.mark.parametrize(("removed", "kept"), [(1, 100), (100, 1)])
def test_removing_a_node_cancels_its_leases_and_renews_no_other(removed, kept):
    machine, expired = FSM(), []

    def apply(command):
        machine.apply([(machine.state.index + 1, encode(Entry(1, SERVER, command)))])

    async def submit(command):
        expired.append(command)

    async def story(clock):
        keeper = SessionExpiry(machine, clock, submit)
        keeper.lead()
        ids = [f"{SESSION[:-3]}{number:03}" for number in range(kept + removed)]
        for name, own in (("kept", ids[:kept]), ("removed", ids[kept:])):
            apply(RegisterEntity(node(name)))
            for id_ in own:
                apply(CreateSession(session(id_, name, ttl="10s", node_checks=None)))
        assert keeper.active == kept + removed
        await clock.sleep(15.0)
        apply(DeregisterEntity("removed"))
        await clock.sleep(6.0)
        assert expired == [DestroySession(id_) for id_ in ids[:kept]]
        await keeper.step_down()

    play(story)
