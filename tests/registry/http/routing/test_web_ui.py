from __future__ import annotations

import html
import json
import re

import pytest
from support.memory_server import MemoryAgent

TEXT = "text/plain; charset=utf-8"
FILES = {"index.html": b"<p>own", "assets/a.js": b"x = 1", "assets/b.css": b"a {}"}


@pytest.mark.parametrize(
    ("path", "status", "kind", "body"),
    [
        ("/own/", 200, "text/html; charset=utf-8", b"<p>own"),
        ("/own/assets/a.js", 200, "text/javascript; charset=utf-8", b"x = 1"),
        ("/own/assets/b.css", 200, "text/css; charset=utf-8", b"a {}"),
        ("/own/dc1/services", 200, "text/html; charset=utf-8", b"<p>own"),
        ("/ui/", 404, TEXT, b"Invalid URL path: the paths of the HTTP API start with /v1/"),
    ],
)
async def test_custom_ui_files_are_served(path, status, kind, body):
    async with MemoryAgent(ui=True, ui_path="/own", ui_files=FILES) as agent:
        reply = await agent.get(path)
    assert (reply.status, reply.headers.get("Content-Type"), reply.body) == (status, kind, body)


@pytest.mark.parametrize(
    ("path", "there"),
    [("/", "/own/"), ("/?a=b", "/own/"), ("/own?a=b", "/own/?a=b"), ("/own/x/..", "/own/")],
)
async def test_the_root_redirects_to_the_ui(path, there):
    async with MemoryAgent(ui=True, ui_path="/own", ui_files=FILES) as agent:
        reply = await agent.get(path)
    assert (reply.status, reply.headers["Location"]) == (301, there)


async def test_the_built_in_ui_is_served_at_every_deep_link_with_its_assets():
    async with MemoryAgent(ui=True, ui_path="/own", ui_dashboard='http://d/"><p>') as agent:
        index = await agent.get("/own/")
        assert (await agent.get("/own/dc1/kv/app/main.js/edit")).body == index.body
        assert "script-src 'self';" in index.headers["Content-Security-Policy"]
        assert index.headers["Cache-Control"] == "no-cache"
        settings = json.loads(html.unescape(re.search(r'content="({.*?)"', index.text)[1]))
        assert (settings["root"], settings["dashboard"]) == ("/own/", 'http://d/"><p>')
        assets = re.findall(r'(?:href|src)="(/own/[^"]+)"', index.text)
        assert len(assets) > 40
        for path in assets:
            asset = await agent.get(path)
            assert "immutable" in asset.headers["Cache-Control"]
            assert "html" not in asset.headers["Content-Type"]


async def test_an_asset_of_another_version_is_not_cached_and_a_missing_one_is_not_a_page():
    async with MemoryAgent(ui=True) as agent:
        assert (await agent.get("/ui/assets.0/main.js")).headers["Cache-Control"] == "no-cache"
        for name in ("missing.js", "index.html", "bundle.py"):
            assert (await agent.get(f"/ui/assets.0/{name}")).status == 404
