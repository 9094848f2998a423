"""The requests of one event loop iteration go through their stages together."""

import asyncio
from contextvars import ContextVar
from functools import partial

from lictor.registry.http.server.batch import MAX_TOGETHER, Batch

NAME = ContextVar("name", default=None)


def stages(seen, name, count):
    seen.append((name, NAME.get()))
    NAME.set(name)
    for _ in range(count - 1):
        yield
        seen.append((name, NAME.get()))


async def test_connections_take_turns_within_one_iteration_each_in_its_own_context():
    batch, seen = Batch(), []
    batch.serve(partial(stages, seen, "a", 3))
    batch.serve(partial(stages, seen, "b", 2))
    await asyncio.sleep(0)
    assert seen == [("a", None), ("b", None), ("a", "a"), ("b", "b"), ("a", "a")]


async def test_a_connection_that_is_ready_twice_is_served_once():
    batch, seen = Batch(), []
    serve = partial(stages, seen, "a", 1)
    batch.serve(serve)
    batch.serve(serve)
    assert serve in batch
    await asyncio.sleep(0)
    assert (len(seen), serve in batch) == (1, False)


async def test_a_request_waits_for_a_bounded_number_of_later_ones():
    batch, seen = Batch(), []
    for number in range(MAX_TOGETHER + 1):
        batch.serve(partial(stages, seen, number, 2))
    await asyncio.sleep(0)
    together = list(range(MAX_TOGETHER))
    assert [name for name, _ in seen] == [*together, *together, MAX_TOGETHER, MAX_TOGETHER]
