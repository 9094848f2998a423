"""Lists in parts and filtered, asked of a client agent; and the route table says what is so."""

import json
from contextlib import asynccontextmanager
from urllib.parse import quote

from aiohttp import ClientSession
from later import ROOT, play
from test_simulated_blocking import Connector

from lictor.registry.http.paging import NEXT


@asynccontextmanager
async def asking(user, at="c", token=ROOT):
    """Gives what gets a path: its status, headers, and body, decoded where that is JSON."""

    async def get(path, **more):
        query = "&".join(f"{name}={quote(str(value))}" for name, value in more.items())
        async with session.get(f"{path}{'&' if '?' in path else '?'}{query}") as response:
            body = await response.read()
            is_json = response.content_type == "application/json"
            return response.status, response.headers, json.loads(body) if is_json else body

    cluster = user.cluster
    async with ClientSession(
        f"http://{cluster.world.host(at).address}:8500",
        connector=Connector(cluster.client(at).network),
        headers={"X-Consul-Token": token},
    ) as session:
        yield get


async def walk(get, path, limit=1):
    found, after = [], ""
    while after is not None:
        status, headers, body = await get(path, limit=limit, after=after)
        assert status == 200, (path, body)
        found.append(body)
        after = headers.get(NEXT)
    return found


def test_keys_that_may_not_be_seen_neither_shorten_a_part_nor_answer_a_filter():
    async def story(user):
        for key in ("a", "b/open", "b/shut?flags=7", "c", "d", "e", "f", "g"):
            await user.put(f"/kv/{key}", b"")
        shut = " ".join(f'key "{key}" {{ policy = "deny" }}' for key in ("b/shut", "c", "d", "g"))
        guest = await user.guest(f'key_prefix "" {{ policy = "read" }} {shut}')
        async with asking(user, token=guest) as get:
            assert await walk(get, "/v1/kv/?keys", 2) == [["a", "b/open"], ["e", "f"]]
            assert await walk(get, "/v1/kv/?keys&separator=/", 3) == [["a", "b/", "e"], ["f"]]
            parts = await walk(get, "/v1/kv/?recurse&filter=Key!=a", 2)
            assert [[row["Key"] for row in part] for part in parts] == [["b/open", "e"], ["f"]]
            assert (await get("/v1/kv/?keys&separator=/", filter="Flags == 7"))[2] == []
        async with asking(user) as get:
            assert (await get("/v1/kv/?keys&separator=/", filter="Flags == 7"))[2] == ["b/"]

    play(story)
