"""Time slices: work is cut into iterations of the loop, and shared fairly among its sources."""

import asyncio
from itertools import groupby

import pytest

from lictor.runtime.work_queue import MAX_BACKLOG, SLICE, TaskThrottle, WorkQueue


class Bench:
    """A clock that only work advances, and a record of the iteration in which each step ran."""

    def __init__(self):
        self.time = 0.0
        self.iteration = 0
        self.ran = []

    def now(self):
        return self.time

    def step(self, name, cost=SLICE / 4 * 1.01):
        self.time += cost
        self.ran.append((self.iteration, name))

    def steps(self, name, count):
        for _ in range(count):
            self.step(name)
            yield
        return name

    async def until(self, steps):
        for _ in range(1000):
            if len(self.ran) >= steps:
                return
            self.iteration += 1
            await asyncio.sleep(0)
        raise AssertionError("the work did not go on")

    def max_per_iteration(self):
        return max(len(list(same)) for _, same in groupby(self.ran, key=lambda step: step[0]))

    def position(self, name):
        return [each for _, each in self.ran].index(name)


async def test_short_work_runs_at_once_and_long_work_in_slices():
    bench = Bench()
    queue = WorkQueue(bench.now)
    queue.submit("a", bench.steps("a", 2))
    assert len(bench.ran) == 2
    queue.submit("a", bench.steps("a", 98))
    await bench.until(100)
    assert bench.max_per_iteration() == 4


async def test_a_source_does_not_wait_behind_the_backlog_of_another():
    bench = Bench()
    queue = WorkQueue(bench.now)
    for _ in range(50):
        queue.submit("flood", bench.steps("flood", 2))
    queue.submit("other", bench.steps("other", 1))
    await bench.until(101)
    assert bench.position("other") <= 5


async def test_a_full_backlog_drops_the_datagrams_of_its_source_and_of_no_other():
    bench = Bench()
    queue = WorkQueue(bench.now)
    taken = [queue.offer("flood", bench.steps("flood", 5), MAX_BACKLOG // 4) for _ in range(9)]
    assert taken == [True] * 4 + [False] * 5
    assert queue.offer("other", bench.steps("other", 1), 100)
    await bench.until(21)
    assert await queue.result("flood", bench.steps("last", 9)) == "last"
    assert queue.offer("flood", bench.steps("flood", 0), 100)


async def test_errors_reach_the_waiting_task_and_cancelling_ends_the_work():
    bench = Bench()
    queue = WorkQueue(bench.now)

    def failing():
        yield from bench.steps("failing", 9)
        raise ValueError("broken")

    with pytest.raises(ValueError, match="broken"):
        await queue.result("a", failing())
    endless = asyncio.create_task(queue.result("a", bench.steps("endless", 10**9)))
    await bench.until(20)
    endless.cancel()
    await queue.result("b", bench.steps("b", 20))
    assert {name for _, name in bench.ran[-10:]} == {"b"}


async def test_tasks_that_wake_together_run_in_slices_and_take_turns():
    bench = Bench()
    throttle, woken = TaskThrottle(bench.now), asyncio.Event()

    async def work(name):
        await woken.wait()
        bench.step(name, SLICE * 1.01)
        return name

    async def throttled(name):
        return await throttle.run(name, work(name))

    names = ["flood"] * 30 + ["other"]
    tasks = [asyncio.create_task(throttled(name)) for name in names]
    await asyncio.sleep(0)
    woken.set()
    await bench.until(5)
    tasks[20].cancel()
    await bench.until(30)
    assert bench.max_per_iteration() == 1
    assert bench.position("other") <= 2
    results = await asyncio.gather(*tasks, return_exceptions=True)
    assert isinstance(results.pop(20), asyncio.CancelledError)
    assert results == names[1:]


async def test_a_source_that_arrives_during_a_long_step_goes_before_the_next_one():
    def long_steps():
        for _ in range(5):
            bench.step("long", 5 * SLICE)
            yield

    bench = Bench()
    queue = WorkQueue(bench.now)
    queue.submit("long", long_steps())
    await bench.until(2)
    before = len(bench.ran)
    queue.submit("short", bench.steps("short", 1))
    await bench.until(6)
    assert bench.position("short") == before
