"""The drivers of the fair queue, and the record of what callers cost."""

import asyncio

import pytest
from support.scenarios import in_world

from lictor.registry.errors import Overloaded, Unavailable
from lictor.registry.filter import NODE_FIELDS, compile_filter
from lictor.registry.limits import callers, fair_queue
from lictor.registry.limits.budget import LOOP_BUDGET, spend
from lictor.registry.limits.callers import MAX_ROWS, PERIOD, Callers
from lictor.registry.limits.gate import RESERVE, Gate
from lictor.registry.limits.workers import MustQueue, Workers

ACCESSORS = {"secret-a": "a", "secret-b": "b"}


def callers_of(world):
    return Callers(world.host("n").clock, lambda secret: ACCESSORS.get(secret, ""))


def start(known, address, work):
    """Run ``work()`` as a request from ``address``."""

    async def request():
        known.enter("", address, "GET", "/")
        return await work()

    return asyncio.ensure_future(request())


@in_world(seed=1)
async def test_cheap_work_runs_at_once_and_expensive_work_in_turn(world):
    workers, order = Workers(world.host("n").runtime), []

    def work(name):
        def action():
            spend(LOOP_BUDGET)
            order.append(name)

        return start(workers.callers, name, lambda: workers.run(action))

    async def probe():
        assert workers.attempt(lambda: "cheap") == "cheap"
        with pytest.raises(MustQueue):
            workers.attempt(lambda: spend(100))

    tasks = [*(work("flood") for _ in range(20)), work("other"), start(workers.callers, "", probe)]
    gone = work("gone")
    await asyncio.sleep(0)
    gone.cancel()
    await asyncio.gather(*tasks)
    assert order == ["flood", "flood", "other", *["flood"] * 18]
    await asyncio.sleep(0.1)
    assert workers.admit(1) is None, "an idle loop makes nothing wait"


@in_world(seed=1)
async def test_a_caller_that_holds_nothing_need_not_wait_for_the_long_work_of_another(world):
    known = callers_of(world)
    gate = Gate(world.host("n").clock, known, 1)
    flood = [start(known, "flood", gate.acquire) for _ in range(3)]
    others = [start(known, str(number), gate.acquire) for number in range(RESERVE)]
    await asyncio.sleep(1.0)
    assert [task.done() for task in flood] == [True, False, False]
    assert [task.done() for task in others] == [True] * (RESERVE - 1) + [False]
    flood[0].result().release()
    await asyncio.sleep(1.0)
    assert (others[-1].done(), flood[1].done()) == (True, False)


@in_world(seed=1)
async def test_a_slot_is_not_lost_to_a_task_that_is_cancelled_as_it_is_admitted(world):
    known = callers_of(world)
    gate = Gate(world.host("n").clock, known, 1)
    first, second, third = (start(known, "a", gate.acquire) for _ in range(3))
    await asyncio.sleep(1.0)
    first.result().release()
    second.cancel()
    await asyncio.sleep(1.0)
    assert third.done()


@in_world(seed=1)
async def test_a_slot_is_released_once_when_its_lease_ends(world):
    known = callers_of(world)
    gate = Gate(world.host("n").clock, known, 1, lease=2.0)
    tasks = [start(known, "a", gate.acquire) for _ in range(3)]
    await asyncio.sleep(3.0)
    tasks[0].result().release()
    await asyncio.sleep(0.5)
    assert [task.done() for task in tasks] == [True, True, False]


@in_world(seed=1)
async def test_unknown_tokens_count_for_their_address_and_no_secret_is_kept(world):
    known = callers_of(world)
    for secret in ("secret-a", "secret-a", "secret-b", "", "invented-1", "invented-2"):
        known.enter(secret, "10.0.0.1", "GET", "/v1/x")
    rows, _ = known.costliest(10)
    assert [(row.caller, row.requests) for row in rows] == [("10.0.0.1", 3), ("a", 2), ("b", 1)]
    assert "secret" not in repr(rows)


@in_world(seed=1)
async def test_usage_is_bounded_keeps_the_costliest_and_expires(world):
    known = callers_of(world)
    known.enter("secret-a", "", "GET", "/v1/x")
    known.current().seconds += 1.0
    for number in range(3 * MAX_ROWS):
        known.enter("", str(number), "GET", "/v1/x")
    await asyncio.sleep(PERIOD + callers.SUM_INTERVAL)
    rows, seconds = known.costliest(10 * MAX_ROWS)
    assert (rows[0].accessor, rows[0].seconds) == ("a", 1.0)
    assert len(rows) <= MAX_ROWS
    assert PERIOD <= seconds <= 2 * PERIOD
    await asyncio.sleep(PERIOD)
    assert known.costliest(10)[0] == []


@pytest.mark.parametrize("text", ['Node matches "^slow"', " or ".join(["Node == slow"] * 50)])
@in_world(seed=1)
async def test_a_filter_that_is_slow_to_compile_waits_while_the_loop_is_busy(world, *, text):
    workers = Workers(world.host("n").runtime)
    workers.admit(LOOP_BUDGET)
    assert workers.attempt(lambda: compile_filter("Node == quick", NODE_FIELDS))
    with pytest.raises(MustQueue):
        workers.attempt(lambda: compile_filter(text, NODE_FIELDS))


@in_world(seed=1)
async def test_a_result_is_encoded_without_waiting_for_the_callers_other_evaluations(world):
    workers = Workers(world.host("n").runtime)
    evaluations = [workers.in_turn(lambda: spend(LOOP_BUDGET)) for _ in range(20)]
    await evaluations[0]
    await workers.run(lambda: spend(LOOP_BUDGET))
    assert sum(each.done() for each in evaluations) < 5


@in_world(seed=1)
async def test_a_refusal_after_a_write_does_not_deny_the_write(world, *, monkeypatch):
    monkeypatch.setattr(fair_queue, "LONG_BACKLOG", 1)
    monkeypatch.setattr(fair_queue, "MAX_DELAY", -1.0)
    workers = Workers(world.host("n").runtime)
    waiting = workers.in_turn(lambda: "done")
    with pytest.raises(Overloaded):
        await workers.run(lambda: spend(LOOP_BUDGET))
    with pytest.raises(Unavailable):
        await workers.run_after_write(lambda: spend(LOOP_BUDGET))
    assert await waiting == "done"
