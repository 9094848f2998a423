"""``/v1/lictor/kv/search``."""

from __future__ import annotations

import json
from urllib.parse import urlencode

import pytest
from support.memory_server import MemoryAgent

from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.questions.kv import SearchKeys
from lictor.registry.queries.handlers import kv_search
from lictor.registry.state.view import View

KEYS = {
    "app/host": b"DB.example",
    "app/db": b"\xff",
    "app/empty": b"",
    "db/long": b"x" * 100 + "\N{LATIN CAPITAL LETTER U WITH DIAERESIS}ber".encode() + b"y" * 2000,
}


@pytest.fixture
async def agent():
    async with MemoryAgent() as agent:
        for key, value in KEYS.items():
            agent.server.apply(SetKey(key, value))
        yield agent


async def search(agent, **query):
    return json.loads((await agent.get(f"/v1/lictor/kv/search?{urlencode(query)}")).body)


def keys(found):
    return [match["Key"] for match in found["Matches"]]


async def test_keys_and_values_match_in_any_case(agent):
    assert keys(await search(agent, text="Db")) == ["app/db", "app/host", "db/long"]
    assert keys(await search(agent, text="db", prefix="db/")) == []
    excerpt = f"…{'x' * 40}Über{'y' * 40}…"
    expected = {"Matches": [{"Key": "db/long", "Excerpt": excerpt}], "Next": ""}
    assert await search(agent, text="über") == expected
    assert (await agent.get(f"/v1/lictor/kv/search?text={'a' * 2000}")).status in {400, 413}


@pytest.mark.parametrize("limit", ["MAX_MATCHES", "MAX_SCANNED"])
async def test_a_bounded_search_continues_where_it_ended(agent, monkeypatch, limit):
    monkeypatch.setattr(kv_search, limit, 1)
    found = await search(agent, text="db")
    assert keys(found) == ["app/db"]
    rest = []
    for _ in KEYS:
        if found["Next"]:
            found = await search(agent, text="db", **{"from": found["Next"]})
            rest += keys(found)
    assert (rest, found["Next"]) == (["app/host", "db/long"], "")


async def test_a_hidden_key_is_neither_a_match_nor_the_next_one(agent, monkeypatch):
    monkeypatch.setattr(kv_search, "MAX_SCANNED", 1)
    view, readable = View(agent.server.machine.state), {"app/host", "db/long"}
    found = kv_search.search_keys(view, SearchKeys("", "db"), readable.__contains__)
    assert ([match.key for match in found.matches], found.next) == (["app/host"], "db/long")
