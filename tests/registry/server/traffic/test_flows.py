"""Flows of the mesh: added up by the leader, written now and then, kept within bounds."""

import msgspec
import pytest

from lictor.connect.intentions.flows import Flow
from lictor.connect.intentions.path_patterns import ANY_PATH
from lictor.raft.simulation.world import World
from lictor.registry.errors import NoLeader, Refused
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.mesh import RecordFlows
from lictor.registry.model.questions.mesh import ListFlows
from lictor.registry.model.questions.wrappers import Filtered
from lictor.registry.rpc import codec as rpc_codec
from lictor.registry.rpc import protocol as rpc_protocol
from lictor.registry.server.traffic.flows import BATCH, SWEEP, FlowBatcher, Retention
from lictor.registry.state.store import State


def flow(source="web", destination="db", last=100, count=1, **changes):
    plain = Flow(
        source=source, destination=destination, protocol="tcp", allowed=True, rule="r",
        count=count, first_seen=last, last_seen=last,
    )  # fmt: skip
    return msgspec.structs.replace(plain, **changes)


def http_flow(path, **changes):
    return flow(protocol="http", method="GET", path=path, **changes)


def record(*flows, kept=100, oldest=0, patterns=64):
    return RecordFlows(flows, kept=kept, oldest=oldest, patterns=patterns)


def listed(log, question=None):
    return log.answers.get(question or ListFlows()).value


def test_repeated_flows_are_summed(log):
    log.do(record(flow(count=2, last=5)))
    log.do(record(flow(count=3, last=9, rule="other"), flow("api")))
    api, web = listed(log)
    assert (api.source, api.count) == ("api", 1)
    assert (web.count, web.first_seen, web.last_seen, web.rule) == (5, 5, 9, "other")
    assert (web.create_index, web.modify_index) == (1, 2)


def test_the_oldest_flows_are_evicted_by_count_and_age(log):
    log.do(record(*(flow(f"s{number}", last=number) for number in range(6)), kept=4))
    assert [row.source for row in listed(log)] == ["s2", "s3", "s4", "s5"]
    log.do(record(oldest=5))
    assert [row.source for row in listed(log)] == ["s5"]


def test_paths_of_a_pair_are_bounded_across_reporters(log):
    for path in ("/a", "/b", "/c", "/a", "/d"):
        log.do(record(http_flow(path), patterns=2))
    log.do(record(http_flow("/c", source="api"), patterns=2))
    assert [(row.source, row.path, row.count) for row in listed(log)] == [
        ("api", "/c", 1), ("web", ANY_PATH, 2), ("web", "/a", 2), ("web", "/b", 1),
    ]  # fmt: skip


def test_flow_lists_are_filtered(log):
    log.do(record(flow(), flow("api"), flow(destination="api", allowed=False)))
    assert [row.destination for row in listed(log, ListFlows(source="web"))] == ["api", "db"]
    assert [row.source for row in listed(log, ListFlows(destination="db"))] == ["api", "web"]
    refused = Filtered(ListFlows(), "Allowed == false")
    assert [row.destination for row in listed(log, refused)] == ["api"]


def test_flows_are_in_snapshots_and_not_in_the_history(log):
    log.do(record(flow()))
    log.do(record(flow()))
    chunks = []
    log.state.snapshot().write_to(chunks.append)
    assert State.restored(chunks).flows.rows == log.state.flows.rows
    assert "flows" not in log.state.history.versions


def test_a_report_crosses_the_wire():
    call = rpc_protocol.Report((flow(),))
    (((_, payload),)) = rpc_codec.split(bytearray(rpc_codec.frame(7, call)))
    assert rpc_codec.decode_call(payload) == call


def test_one_invalid_flow_rejects_the_report():
    with World(seed=1) as world:
        keeper = FlowBatcher(FSM(), world.host("n").clock, lambda _: None)
        with pytest.raises(Refused, match="unknown flow protocol"):
            keeper.note([flow(), flow(protocol="udp")])


def play(story, retention=None):
    """What a leader has written, and when, in a story with its keeper."""
    written = []
    machine = FSM()

    async def submit(command):
        written.append((round(clock.now() - began), command))
        if len(written) == 1 and story.__name__ == "fails":
            raise NoLeader("lost")

    async def run():
        keeper = FlowBatcher(machine, clock, submit, retention or Retention())
        keeper.lead()
        await story(keeper, clock, machine)
        await keeper.step_down()
        await clock.sleep(100)

    with World(seed=1) as world:
        clock = world.host("n").clock
        began = clock.now()
        world.run(run(), limit=3 * SWEEP)
    return written


def test_a_leader_writes_at_once_and_then_once_a_period():
    async def story(keeper, clock, _):
        for _ in range(25):
            keeper.note([flow()])
            await clock.sleep(1)
        await clock.sleep(60)

    written = play(story)
    assert [when for when, _ in written] == [0, 10, 20, 30]
    assert sum(command.flows[0].count for _, command in written) == 25


def test_flows_beyond_one_entry_wait_for_the_next():
    async def story(keeper, clock, _):
        keeper.note([flow(f"s{number}") for number in range(BATCH + 3)])
        await clock.sleep(30)

    assert [(when, len(command.flows)) for when, command in play(story)] == [(0, BATCH), (10, 3)]


def test_a_failed_write_is_retried():
    async def fails(keeper, clock, _):
        keeper.note([flow(count=2)])
        await clock.sleep(1)
        keeper.note([flow(count=3)])
        await clock.sleep(30)

    assert [command.flows[0].count for _, command in play(fails)] == [2, 5]


def test_old_flows_go_although_nothing_is_reported():
    async def story(keeper, clock, machine):
        old = flow(last=int(clock.wall() - 10 * SWEEP))
        machine.state.flows.put(old, index=1)
        await clock.sleep(2 * SWEEP)

    ((when, command),) = play(story, Retention(max_age=10 * SWEEP))[:1]
    assert (when, command.flows) == (SWEEP, ())


@pytest.mark.parametrize("max_age", [120, 600])
def test_a_short_max_age_applies_on_time(max_age):
    async def story(keeper, clock, machine):
        machine.state.flows.put(flow(last=int(clock.wall())), index=1)
        await clock.sleep(2 * SWEEP)

    when, _ = play(story, Retention(max_age=max_age))[0]
    assert max_age <= when <= 1.2 * max_age


def test_a_retention_of_zero_stores_nothing():
    async def story(keeper, clock, _):
        keeper.note([flow()])
        await clock.sleep(30)

    assert play(story, Retention(max_count=0)) == []
