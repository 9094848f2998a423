"""When checks are run, and how many at once; in simulated time."""

from __future__ import annotations

import asyncio
from collections import Counter

import msgspec

from lictor.raft.simulation.world import World
from lictor.registry.agent.checks.http import HTTPResponse
from lictor.registry.agent.checks.runner import Probers, Runner
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.definitions import CheckRules


class Slow:
    """Answers every request after a while, and notes when each URL was asked for."""

    def __init__(self, seconds):
        self._seconds = seconds
        self._began = asyncio.get_running_loop().time()
        self.request_times = {}
        self.waiting = self.peak = 0

    async def request(self, request):
        now = asyncio.get_running_loop().time()
        self.request_times.setdefault(request.url, []).append(now - self._began)
        self.waiting += 1
        self.peak = max(self.peak, self.waiting)
        await asyncio.sleep(self._seconds)
        self.waiting -= 1
        return HTTPResponse(status=200, reason="OK", body=b"")


def checked(count, *, interval, takes, during):
    """The web that ``count`` checks, all started at one moment, have asked."""

    async def story(runtime):
        web = Slow(takes)
        runner = Runner(runtime, Probers(web, None, None), None, lambda *_: None)
        for number in range(count):
            fields = {"HTTP": f"http://web/{number}", "Interval": interval * NANOSECONDS}
            runner.start(str(number), "http", msgspec.convert(fields, CheckRules))
        await asyncio.sleep(during)
        await runner.close()
        return web

    with World(seed=1) as world:
        return world.run(story(world.host("a").runtime))


def test_checks_are_staggered_over_their_interval_and_keep_their_phase():
    asked = checked(300, interval=10, takes=0.5, during=20.0).request_times.values()
    by_second = Counter(int(first) for first, _ in asked)
    assert sorted(by_second) == list(range(10))
    assert max(by_second.values()) < 60
    assert {round(second - first, 3) for first, second in asked} == {10.0}


def test_512_checks_wait_for_the_network_at_once_and_the_others_get_their_turn():
    web = checked(600, interval=1, takes=5.0, during=7.0)
    assert web.peak == 512
    assert len(web.request_times) == 600
