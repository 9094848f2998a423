"""The agent cache with a result that is too large to decode in one turn of the event loop."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from lictor.registry.agent.cache import Cache
from lictor.registry.errors import PermissionDenied
from lictor.registry.limits.budget import BATCH
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.queries.answer import RowAnswer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.rows import Row, RowList
from lictor.registry.queries.shared_rows import SharedRows
from lictor.registry.state.store import State
from lictor.runtime.system import system_runtime

INSTANCES = 4 * BATCH
PASSING = ServiceHealth("web", passing=True)


class Servers:
    """Returns instances of which every second one passes, and denies once ``revoked`` is set."""

    known_leader, last_contact, disconnected_for = True, 0.0, 0.0

    def __init__(self):
        self.decoded = 0
        self.decoding, self.revoked = asyncio.Event(), asyncio.Event()

    def decode(self, packed):
        self.decoded += 1
        self.decoding.set()
        return SimpleNamespace(checks=[SimpleNamespace(status=packed.decode())])

    async def read(self, question, *, index, **_):
        if index == 7:
            await self.revoked.wait()
            raise PermissionDenied("revoked")
        statuses = enumerate([b"passing", b"critical"] * (INSTANCES // 2))
        rows = {(str(at),): Row((str(at),), each, decode=self.decode) for at, each in statuses}
        return answer_with(question, rows, 7)


def answer_with(question, rows, index):
    shared = SharedRows(RowList().updated(rows))
    answer = RowAnswer(question, shared, index, set(), AnswerCache(State()))
    answer.live = False
    return answer


@asynccontextmanager
async def cache_of(servers):
    cache = Cache(servers, system_runtime())
    try:
        yield cache
    finally:
        await cache.close()


@asynccontextmanager
async def decoding_request(servers):
    async with cache_of(servers) as cache:
        task = asyncio.ensure_future(cache.get(PASSING))
        await servers.decoding.wait()
        yield task


async def test_the_event_loop_runs_while_many_instances_are_decoded():
    async with decoding_request(servers := Servers()) as request:
        assert servers.decoded <= BATCH
        assert len((await request).answer.rows) == INSTANCES // 2
        assert servers.decoded == INSTANCES


async def test_a_token_that_is_revoked_during_the_decoding_is_denied():
    async with decoding_request(servers := Servers()) as request:
        servers.revoked.set()
        with pytest.raises(PermissionDenied):
            await request


async def test_the_event_loop_runs_while_a_large_change_is_decoded():
    restored = asyncio.Event()

    class Restored(Servers):
        async def read(self, question, *, index, **_):
            if index == 6:
                await restored.wait()
            if restored.is_set():
                return await super().read(question, index=index)
            return answer_with(question, {}, 6)

    async with cache_of(servers := Restored()) as cache:
        assert not (await cache.get(PASSING)).answer.rows
        request = asyncio.ensure_future(cache.get(PASSING, index=6))
        restored.set()
        await servers.decoding.wait()
        assert servers.decoded <= BATCH
        assert len((await request).answer.rows) == INSTANCES // 2
