"""``/v1/lictor/kv/search``."""

from __future__ import annotations

import json
from base64 import b64encode
from random import Random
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


@pytest.mark.parametrize("seed", range(5))
async def test_no_excerpt_has_a_part_of_a_private_key(agent, seed):
    rng = Random(seed)
    body = b64encode(rng.randbytes(96)).decode()
    key_set = b64encode(json.dumps({"keys": [{"k": body}]}).encode()).decode()
    pem = f"-----BEGIN EC PRIVATE KEY-----\n{body}\n"
    values = (f"İİİ key = {pem}-----END EC PRIVATE KEY-----\nnext", pem, f'{{"JWKS": "{key_set}"}}')
    parts = {text[at : at + 6] for text in (body, key_set) for at in range(len(text) - 5)}
    for value in values:
        agent.server.apply(SetKey("tls/secret", value.encode()))
        starts = rng.sample(range(len(value) - 3), 20)
        for text in ("secret", value[-3:], *(value[at : at + 3] for at in starts)):
            (match,) = (await search(agent, text=text, prefix="tls/"))["Matches"]
            assert not any(part in match["Excerpt"] for part in parts), text
    agent.server.apply(SetKey("tls/secret", values[0].encode()))
    (match,) = (await search(agent, text="END", prefix="tls/"))["Matches"]
    assert match["Excerpt"] == f"İİİ key = {kv_search.HIDDEN}\nnext"
