"""Blocking queries without tasks: what ends a wait, and that nothing is left of it then."""

from __future__ import annotations

import pytest
from support.catalog import Log

from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.queries.wait_wheel import SLOTS_PER_SECOND, WaitWheel

from ..agent.harness import FakeClock


class Waiting(Log):
    """A state, waits for its answers, and a clock."""

    def __init__(self):
        super().__init__()
        self.clock = FakeClock()
        self.waits = WaitWheel(self.clock)

    def wait(self, seconds, key="a"):
        answer = self.answers.get(ReadKey(key))
        return answer, self.waits.wait(answer, until=self.clock.now() + seconds)

    @property
    def held(self):
        return sum(map(len, self.waits._slots.values()))


@pytest.fixture
async def waiting():
    made = Waiting()
    yield made
    await made.waits.close()


async def test_a_change_wakes_only_its_own_waits(waiting):
    answer, first = waiting.wait(10)
    _, second = waiting.wait(20)
    _, other = waiting.wait(10, "b")
    assert answer.watchers == 2
    waiting.do(SetKey("a", b"1"))
    assert (await first, await second) == (True, True)
    assert not other.done()
    assert (answer.watchers, waiting.held) == (0, 1)


async def test_a_wait_times_out_promptly_and_never_early(waiting):
    answer, wait = waiting.wait(10)
    _, sooner = waiting.wait(3)
    await waiting.clock.advance(2.99)
    assert not sooner.done()
    await waiting.clock.advance(0.01 + 1 / SLOTS_PER_SECOND)
    assert (sooner.done(), wait.done()) == (True, False)
    assert await sooner is False
    await waiting.clock.advance(7)
    assert await wait is False
    assert (answer.watchers, waiting.held) == (0, 0)
    waiting.do(SetKey("a", b"1"))


async def test_a_cancelled_wait_leaves_nothing(waiting):
    answer, wait = waiting.wait(10)
    assert wait.cancel()
    assert (answer.watchers, waiting.held) == (0, 0)
    waiting.do(SetKey("a", b"1"))
    await waiting.clock.advance(11)
    assert wait.cancelled()


async def test_waits_that_end_together_share_a_slot(waiting):
    for _ in range(100):
        waiting.wait(10)
    assert len(waiting.waits._due) == 1


async def test_a_wait_for_an_invalidated_answer_ends_at_once(waiting):
    answer, _ = waiting.wait(10)
    waiting.do(SetKey("a", b"1"))
    assert waiting.waits.wait(answer, until=waiting.clock.now() + 10).result() is True
    assert (answer.watchers, waiting.held) == (0, 0)


async def test_the_timer_task_ends_with_the_last_slot_and_starts_again(waiting):
    for _ in range(2):
        _, wait = waiting.wait(1)
        await waiting.clock.advance(2)
        assert await wait is False
        assert waiting.waits._timer.done()
