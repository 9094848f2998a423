"""The signing limit holds in total, and callers share it."""

import asyncio
from collections import Counter

import pytest

from lictor.raft.simulation.world import World
from lictor.registry.errors import Overloaded
from lictor.registry.server.ca.rate_limit import SigningRateLimiter

SECONDS = 10.0
SIGNING_TIME = 0.1


def signed(connections, *, pause=0.0, **limit):
    """Signings and refusals by caller, whose ``connections`` repeat; ``light`` pauses between."""
    served, refused = Counter(), Counter()

    async def story(world):
        limiter = SigningRateLimiter(world.host("s").clock)

        async def repeat(caller):
            while True:
                await asyncio.sleep(pause if caller == "light" else 0.001)
                try:
                    async with limiter.turn(caller, **limit):
                        served[caller] += 1
                        await asyncio.sleep(SIGNING_TIME)
                except Overloaded:
                    refused[caller] += 1

        callers = Counter(connections).elements()
        tasks = [asyncio.ensure_future(repeat(caller)) for caller in callers]
        await asyncio.sleep(SECONDS)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    with World(seed=1) as world:
        world.run(story(world), limit=2 * SECONDS)
    return served, refused


LIMITS = pytest.mark.parametrize(
    ("per_second", "at_once", "total"), [(50, 0, 500), (1, 0, 10), (0, 2, 200)]
)


@LIMITS
def test_a_lone_caller_gets_the_whole_limit(per_second, at_once, total):
    served, refused = signed({"heavy": 60}, per_second=per_second, at_once=at_once)
    assert served["heavy"] == total
    assert refused["heavy"]


@LIMITS
def test_a_light_caller_is_served_while_another_exceeds_the_limit(per_second, at_once, total):
    served, refused = signed(
        {"heavy": 60, "light": 1}, pause=2.1, per_second=per_second, at_once=at_once
    )
    assert served.total() == total
    assert served["light"] >= 3
    assert not refused["light"]


def test_heavy_callers_get_equal_shares():
    served, _ = signed({"a": 20, "b": 100}, per_second=50, at_once=0)
    assert abs(served["a"] - served["b"]) < 10
