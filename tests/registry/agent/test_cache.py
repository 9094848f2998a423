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
        shared = SharedRows(RowList().updated(rows))
        answer = RowAnswer(question, shared, 7, set(), AnswerCache(State()))
        answer.live = False
        return answer


@asynccontextmanager
async def decoding_request(servers):
    cache = Cache(servers, system_runtime())
    task = asyncio.ensure_future(cache.get(PASSING))
    try:
        await servers.decoding.wait()
        yield task
    finally:
        await cache.close()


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
