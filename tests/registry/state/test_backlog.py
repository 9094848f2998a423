"""A history that makes room in steps is the same as one that does so at once."""

import random
from contextlib import suppress

import pytest
from support.catalog import Log

from lictor.registry.fsm import apply
from lictor.registry.limits.budget import Budget, OverBudget
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.kv import DeleteTree
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.questions.history import ReadHistoryStatus
from lictor.registry.state.history import backlog

READERS = {
    "snapshot": Log.frames,
    "fork": lambda log: list(log.state.fork().snapshot().frames()),
    "query": lambda log: log.value(ReadHistoryStatus()),
}


def writes(rng):
    for number in range(300):
        keys = {f"{rng.choice('abc')}/{rng.randrange(400)}" for _ in range(rng.randrange(1, 20))}
        steps = tuple(KeyOperation("set", key, b"%d" % number) for key in sorted(keys))
        yield DeleteTree("c/1") if number % 25 == 0 else ApplyOperations(steps)


@pytest.mark.parametrize("max_batches", [2, 64])
@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
def test_every_reader_sees_the_whole_history(read, max_batches, monkeypatch):
    monkeypatch.setattr(apply, "HISTORY_STEP", 5)
    monkeypatch.setattr(backlog, "MAX_BATCHES", max_batches)
    at_once, in_steps = Log().with_history(128 << 10), Log().with_history(128 << 10)
    rng, paused = random.Random(1), 0
    for write in writes(rng):
        result = at_once.do(write)
        entry = (at_once.index, encode(Entry(0, SERVER, write)))
        assert in_steps.machine.apply_some([entry]) == [result]
        assert len(in_steps.state.backlog.work) <= max_batches
        if rng.random() < 0.1:
            paused += bool(in_steps.state.backlog.work)
            if rng.random() < 0.5:
                with suppress(OverBudget), Budget(1):
                    in_steps.state.history  # noqa: B018
            assert read(in_steps) == read(at_once)
    assert paused > 5
    assert in_steps.frames() == at_once.frames()
