"""Where nodes are: written by the leader in batches, read, and used to sort answers."""

import asyncio

import pytest
from support.catalog import Log, check, node, service
from support.scenarios import in_world

from lictor.registry.agent.coordinates import interval, send_coordinates
from lictor.registry.errors import NoLeader, Refused
from lictor.registry.membership.coordinates import Coordinate
from lictor.registry.model.commands.catalog import (
    DeregisterEntity,
    RegisterEntity,
    UpdateCoordinates,
)
from lictor.registry.model.questions.catalog import (
    ChecksInState,
    ListCoordinates,
    ListNodes,
    ReadCoordinates,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.questions.wrappers import Filtered, Near, plain_question
from lictor.registry.model.records import NodeCoordinate
from lictor.registry.queries.evaluate import NEAR
from lictor.registry.rpc import codec as rpc_codec
from lictor.registry.server.leader.coordinates import (
    CoordinateBatcher,
    CoordinateLimits,
    CoordinateUpdates,
)
from lictor.registry.state.store import State


def at(name, *vec, segment="", error=1.5):
    coord = Coordinate((*vec, *[0.0] * (8 - len(vec))), error)
    return NodeCoordinate(node=name, segment=segment, coord=coord)


@pytest.fixture
def log():
    made = Log()
    for name in ("a", "B", "c", "d"):
        made.do(
            RegisterEntity(
                node(name), service=service("web"), checks=(check(name, "x", status="warning"),)
            )
        )
    coordinates = (at("A", 1.0), at("b", 0.1), at("c", 0.2), at("nobody", 0.0))
    made.do(UpdateCoordinates(coordinates))
    return made


def names(log, question):
    node_of = NEAR[type(plain_question(question))]
    return [node_of(row) for row in log.answers.get(question).value]


def test_coordinates_of_unknown_nodes_are_passed_over(log):
    assert [row.node for row in log.answers.get(ListCoordinates()).value] == ["A", "b", "c"]
    assert log.answers.get(ReadCoordinates("nobody")).value == []


def test_a_node_is_found_in_any_letter_case_and_by_segment(log):
    log.do(UpdateCoordinates((at("c", 0.5, segment="s"),)))
    assert [row.segment for row in log.answers.get(ReadCoordinates("C")).value] == ["", "s"]
    assert len(log.answers.get(ReadCoordinates("c", "s")).value) == 1
    assert len(log.answers.get(ListCoordinates("s")).value) == 1


def test_coordinates_go_with_their_node(log):
    log.do(DeregisterEntity("c"))
    assert [row.node for row in log.answers.get(ListCoordinates()).value] == ["A", "b"]


def test_coordinates_are_in_snapshots_and_not_in_the_history(log):
    log.do(UpdateCoordinates((at("a", 1.5),)))
    assert "coordinates" not in log.state.history.versions
    chunks = []
    log.state.snapshot().write_to(chunks.append)
    restored = State.restored(chunks)
    assert restored.coordinates.rows == log.state.coordinates.rows


@pytest.mark.parametrize(
    "question",
    [ListNodes(), ServiceInstances("web"), ServiceHealth("web"), ChecksInState("warning")],
)
def test_answers_are_sorted_by_distance(log, question):
    assert names(log, Near(question, "c")) == ["c", "B", "a", "d"]
    assert names(log, Near(question, "A")) == ["a", "c", "B", "d"]
    assert names(log, Near(question, "d")) == names(log, question)
    assert names(log, Near(question, "nobody")) == names(log, question)


def test_filtered_results_can_be_sorted(log):
    question = Near(Filtered(ListNodes(), "Node != c"), "c")
    assert names(log, question) == ["B", "a", "d"]
    call = rpc_codec.reading_call(question, mode="stale", index=3, wait=1.0)
    assert rpc_codec.question_of(call) == question
    assert rpc_codec.decode_call(rpc_codec.frame(1, call)[8:]) == call


def test_a_sorted_answer_follows_the_nodes_without_a_new_index(log):
    question = Near(ListNodes(), "c")
    before = log.answers.get(question)
    log.do(UpdateCoordinates((at("a", 0.2), at("b", 9.0))))
    after = log.answers.get(question)
    assert not before.live
    assert (after.index, names(log, question)) == (before.index, ["a", "c", "B", "d"])


def test_the_newest_coordinate_of_each_node_is_written_in_batches():
    placements = CoordinateUpdates(CoordinateLimits(batch_size=2, max_batches=2))
    for number in range(6):
        placements.note(at(f"n{number}", float(number)))
    placements.note(at("N1", 7.0))
    assert placements.dropped == 2
    first, second = placements.take()
    assert [row.coord.vec[0] for row in first.updates] == [0.0, 7.0]
    assert len(second.updates) == 2
    assert len(placements) == 0


@pytest.mark.parametrize(
    ("coordinate", "why"),
    [
        (NodeCoordinate(node="a", coord=Coordinate((1.0, 2.0))), "dimensions"),
        (at("a", float("nan")), "not finite"),
        (at("a", float("inf")), "not finite"),
        (at("a", error=float("inf")), "not finite"),
    ],
)
def test_an_invalid_coordinate_is_refused(coordinate, why):
    with pytest.raises(Refused, match=why):
        CoordinateUpdates().note(coordinate)


@in_world(seed=1)
async def test_a_leader_writes_once_a_period_and_is_at_rest_otherwise(world):
    written = []

    async def submit(command):
        written.append((clock.now(), len(command.updates)))
        if len(written) == 1:
            raise NoLeader("lost")

    clock = world.host("n").clock
    began = clock.now()
    keeper = CoordinateBatcher(clock, submit, CoordinateLimits(period=5.0))
    keeper.lead()
    await clock.sleep(100)
    keeper.note(at("a"))
    await clock.sleep(1)
    keeper.note(at("b"))
    await clock.sleep(100)
    keeper.note(at("c"))
    await clock.sleep(100)
    keeper.note(at("d"))
    await keeper.step_down()
    await clock.sleep(100)
    assert [(round(when - began), count) for when, count in written] == [(105, 2), (206, 1)]


@in_world(seed=1)
async def test_the_coordinate_update_rate_scales_with_the_cluster(world):
    notifications = []

    class Servers:
        async def update_coordinate(self, coordinate):
            notifications.append((host.clock.now(), coordinate.node))
            if len(notifications) == 2:
                raise NoLeader("nobody")

    host = world.host("n")
    began = host.clock.now()
    sending = host.spawn(
        send_coordinates("n", lambda: (Coordinate(), 6400), Servers(), host.clock, host.runtime.rng)
    )
    await host.clock.sleep(1500)
    sending.cancel()
    await asyncio.gather(sending, return_exceptions=True)
    assert 7 <= len(notifications) <= 15  # every 100 to 200 s
    assert {name for _, name in notifications} == {"n"}
    assert all(when > began for when, _ in notifications)


def test_small_clusters_update_every_fifteen_seconds():
    assert interval(1) == interval(960) == 15.0
    assert interval(1920) == 30.0
