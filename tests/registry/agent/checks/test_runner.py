"""When checks are run, and how many at once; in simulated time."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace

import msgspec
import pytest
from support.polling import eventually

from lictor.raft.simulation.world import World
from lictor.registry.agent.checks.kinds import Probers
from lictor.registry.agent.checks.runner import Runner
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.definitions import CheckRules
from lictor.runtime.probe.client import TimedOut
from lictor.runtime.probe.response import Response


class Slow:
    """Answers every request after a while, and notes when each URL was asked for."""

    def __init__(self, seconds):
        self._seconds = seconds
        self._began = asyncio.get_running_loop().time()
        self.request_times = {}
        self.waiting = self.peak = 0

    async def __call__(self, _runtime, request):
        now = asyncio.get_running_loop().time()
        self.request_times.setdefault(request.url, []).append(now - self._began)
        self.waiting += 1
        self.peak = max(self.peak, self.waiting)
        await asyncio.sleep(self._seconds)
        self.waiting -= 1
        return Response(status=200, reason="OK", body=b"")


def start(runner, name, *, interval, timeout=0):
    fields = {"HTTP": name, "Interval": interval * NANOSECONDS, "Timeout": timeout * NANOSECONDS}
    runner.start(name, "http", msgspec.convert(fields, CheckRules))


def checked(count, *, interval, takes, during, late_at=None):
    """The web that ``count`` checks, all started at one moment, and one ``late_at``, have asked."""

    async def story(runtime):
        web = Slow(takes)
        runner = Runner(runtime, Probers(web, None, None), None, lambda *_: None)
        for number in range(count):
            start(runner, str(number), interval=interval)
        if late_at is not None:
            await asyncio.sleep(late_at)
            start(runner, "late", interval=interval)
        await asyncio.sleep(during)
        await runner.close()
        return web

    with World(seed=1) as world:
        return world.run(story(world.host("a").runtime))


def test_checks_are_staggered_over_their_interval_and_keep_their_phase():
    asked = checked(300, interval=10, takes=0.5, during=30.5).request_times.values()
    rounds = [[at for at in times if at >= 10][:2] for times in asked]
    by_second = Counter(int(first) for first, _ in rounds)
    assert sorted(by_second) == list(range(10, 20))
    assert max(by_second.values()) < 60
    assert {round(second - first, 3) for first, second in rounds} == {10.0}


def test_a_thousand_new_checks_spread_out_and_do_not_hold_back_a_later_one():
    asked = checked(1000, interval=1800, takes=0.01, during=6, late_at=1).request_times
    assert asked.pop("late")[0] < 1.1
    assert len(asked) == 1000
    assert max(Counter(int(times[0] * 10) for times in asked.values()).values()) <= 70


class Stalling:
    """A clock whose process can be held up, as one with a CPU quota is."""

    def __init__(self, clock):
        self._clock = clock
        self.lost = 0.0

    def now(self):
        return self._clock.now() + self.lost

    async def sleep(self, duration):
        await self._clock.sleep(duration)

    async def wait(self, event, *, until):
        return await self._clock.wait(event, until=until and until - self.lost)


@pytest.mark.parametrize(
    ("stalls", "answers", "timeouts", "verdict"),
    [
        ([0], False, [1], "critical"),
        ([5, 0], True, [1, 2], "passing"),
        ([5, 0], False, [1, 2], "critical"),
        ([5, 5, 5], False, [1, 2, 4], "critical"),
    ],
)
def test_a_timeout_is_tried_again_only_if_the_agent_was_late(stalls, answers, timeouts, verdict):
    given, verdicts = [], []

    async def story(runtime):
        clock = Stalling(runtime.clock)

        async def fetch(_runtime, request):
            stall = stalls[len(given)]
            given.append(request.timeout)
            clock.lost += stall
            if answers and not stall:
                return Response(status=200, reason="OK")
            await asyncio.sleep(0.2 if stall else request.timeout)
            raise TimedOut("timed out")

        runner = Runner(
            replace(runtime, clock=clock),
            Probers(fetch, None, None),
            None,
            lambda _, result: verdicts.append(result.status),
        )
        start(runner, "web", interval=10**6, timeout=1)
        await eventually(lambda: verdicts)
        await runner.close()

    with World(seed=1) as world:
        world.run(story(world.host("a").runtime))
    assert (given, verdicts) == (timeouts, [verdict])


def test_checks_that_are_short_of_cpu_time_leave_it_to_others_and_all_get_their_turn():
    """Each probe costs 2 ms, and so a round twice its interval."""
    asked, waits = Counter(), []

    async def story(runtime):
        clock = Stalling(runtime.clock)

        async def fetch(_runtime, request):
            asked[request.url] += 1
            clock.lost += 0.002
            return Response(status=200, reason="OK")

        runner = Runner(
            replace(runtime, clock=clock), Probers(fetch, None, None), None, lambda *_: None
        )
        for number in range(1000):
            start(runner, str(number), interval=1)
        for _ in range(1000):
            lost = clock.lost
            await asyncio.sleep(0.005)
            waits.append(clock.lost - lost)
        await runner.close()

    with World(seed=1) as world:
        world.run(story(world.host("a").runtime))
    assert max(waits) < 0.07
    assert sum(waits) < 1.2 * 5
    assert len(asked) == 1000


def test_512_checks_wait_for_the_network_at_once_and_the_others_get_their_turn():
    web = checked(600, interval=1, takes=5.0, during=7.0)
    assert web.peak == 512
    assert len(web.request_times) == 600
