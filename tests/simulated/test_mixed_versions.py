"""While a server has an older format version, nothing is written that it could not apply."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.operated_cluster import Operated
from support.polling import eventually

from lictor.raft.simulation.world import World
from lictor.registry.cluster import tags

pytestmark = pytest.mark.slow

NEW = {"Kind": "service-defaults", "Name": "web", "MaxRequestHeadersKB": 96}


def test_new_fields_and_the_history_wait_for_the_last_server(monkeypatch):
    async def story(world):
        cluster = Operated(world, 3, **{"autopilot.cleanup_dead_servers": False})
        with monkeypatch.context() as patch:
            patch.setattr(tags, "FORMAT_VERSION", 2)
            await cluster.form()

        async def write(entry):
            return await cluster.ask("s0", "PUT", "/v1/config", json.dumps(entry).encode())

        async def has_history():
            return (await cluster.get("s0", "/v1/lictor/history"))["Enabled"]

        for name in cluster.names:
            status, text = await write(NEW)
            assert (status, b"MaxRequestHeadersKB cannot be used until" in text) == (500, True)
            assert await write({"Kind": "service-defaults", "Name": "web"}) == (200, b"true")
            assert not await has_history()
            cluster.crash(name)
            await cluster.start(name)
            await asyncio.sleep(10)
        assert await write(NEW) == (200, b"true")
        await eventually(has_history)
        await cluster.close()

    with World(seed=1) as world:
        world.run(story(world))


def test_an_upgrade_leaves_what_the_older_servers_have_usable(monkeypatch):
    async def story(world):
        cluster = Operated(world, 3)
        with monkeypatch.context() as patch:
            patch.setattr(tags, "FORMAT_VERSION", 3)
            await cluster.form()
        written = await cluster.ask("s0", "PUT", "/v1/config", json.dumps(NEW).encode())
        assert written == (200, b"true")
        assert (await cluster.get("s0", "/v1/lictor/history"))["Enabled"]
        await cluster.close()

    with World(seed=1) as world:
        world.run(story(world))
