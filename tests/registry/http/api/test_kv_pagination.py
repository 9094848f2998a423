"""KV pagination: the servers read only the requested page, for any token and query."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.memory_server import MemoryAgent

from lictor.registry.http.routing.pagination import NEXT, token
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.state import table

KEYS = {"o": 1, "p/a": 0, "p/b/1": 0, "p/b/2": 1, "p/c": 1, "p/d/1": 0, "p/e": 1, "q": 1}
"""With their flags."""

QUERIES = {
    "recurse": ["p/a", "p/b/1", "p/b/2", "p/c", "p/d/1", "p/e"],
    "keys": ["p/a", "p/b/1", "p/b/2", "p/c", "p/d/1", "p/e"],
    "keys&separator=/": ["p/a", "p/b/", "p/c", "p/d/", "p/e"],
    "recurse&filter=Flags==1": ["p/b/2", "p/c", "p/e"],
    "keys&filter=Flags==1": ["p/b/2", "p/c", "p/e"],
    "keys&separator=/&filter=Flags==1": ["p/b/", "p/c", "p/e"],
}


@pytest.fixture
async def agent():
    async with MemoryAgent() as made:
        for key, flags in KEYS.items():
            made.server.apply(SetKey(key=key, value=b"x", flags=flags))
        yield made


def names(received):
    return [row if isinstance(row, str) else row["Key"] for row in json.loads(received.body)]


async def walk(agent, query, limit):
    found, after = [], ""
    while after is not None:
        received = await agent.get(f"/v1/kv/p/?{query}&limit={limit}&after={after}")
        found.append(names(received))
        after = received.headers.get(NEXT)
    return found


@pytest.mark.parametrize(("query", "whole"), QUERIES.items())
async def test_every_page_but_the_last_is_full(agent, query, whole):
    assert names(await agent.get(f"/v1/kv/p/?{query}")) == whole
    for limit in (1, 2, 3, 2**64 - 1):
        parts = [whole[at : at + limit] for at in range(0, len(whole), limit)]
        assert await walk(agent, query, limit) == parts


@pytest.mark.parametrize(
    ("after", "count"), [("a", 6), ("p/b", 5), ("p/e", 0), ("z", 0)], ids=lambda part: part
)
async def test_a_page_continues_after_a_missing_key(agent, after, count):
    received = await agent.get(f"/v1/kv/p/?keys&after={token((after,))}")
    assert (received.status, len(names(received))) == (200, count)


@pytest.mark.parametrize("query", QUERIES)
async def test_a_page_of_many_keys_reads_few(agent, monkeypatch, query):
    class Counted(dict):
        looks = 0

        def __getitem__(self, key):
            self.looks += 1
            return super().__getitem__(key)

    monkeypatch.setattr(table, "MANY_KEYS", 50)
    for number in range(200):
        agent.server.apply(SetKey(key=f"p/m{number:03}", value=b"", flags=1))
    kv = agent.server.machine.state.kv
    kv.rows = Counted(kv.rows)
    values = []
    ask = agent.server.ask
    monkeypatch.setattr(agent.server, "ask", lambda q: values.append(ask(q).value) or ask(q))
    received = await agent.get(f"/v1/kv/p/?{query}&limit=2&after={token(('p/m100',))}")
    assert names(received) == ["p/m101", "p/m102"]
    assert kv.rows.looks < 10
    assert [len(value) for value in values] == [3]


@pytest.mark.parametrize("many", [2, 50])
async def test_a_blocking_query_on_a_page_sees_a_deleted_key(agent, monkeypatch, many):
    monkeypatch.setattr(table, "MANY_KEYS", many)
    path = "/v1/kv/p/?recurse&limit=1"
    index = (await agent.get(path)).headers["X-Consul-Index"]
    waiting = asyncio.ensure_future(agent.get(f"{path}&index={index}&wait=20s"))
    await agent.put("/v1/kv/q", b"y")
    await agent.get(path)
    assert not waiting.done()
    await agent.request("DELETE", "/v1/kv/p/a")
    assert names(await waiting) == ["p/b/1"]
