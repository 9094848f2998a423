from __future__ import annotations

import html
import json
import re
from urllib.parse import urljoin

import pytest
from support.memory_server import MemoryAgent

TEXT = "text/plain; charset=utf-8"
FILES = {"index.html": b"<p>own", "assets/a.js": b"x = 1", "assets/b.css": b"a {}"}


def links(page, address):
    return [urljoin(address, each) for each in re.findall(r'(?:href|src)="([^"]+)"', page.text)]


@pytest.mark.parametrize(
    ("path", "status", "kind", "body"),
    [
        ("/own/", 200, "text/html; charset=utf-8", b"<p>own"),
        ("/own/assets/a.js", 200, "text/javascript; charset=utf-8", b"x = 1"),
        ("/own/assets/b.css", 200, "text/css; charset=utf-8", b"a {}"),
        ("/own/dc1/services", 200, "text/html; charset=utf-8", b"<p>own"),
        ("/ui/", 404, TEXT, b"no such endpoint: the UI is off or elsewhere; see ui_config"),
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
        assert "script-src 'self';" in index.headers["Content-Security-Policy"]
        assert index.headers["Cache-Control"] == "no-cache"
        settings = json.loads(html.unescape(re.search(r'content="({.*?)"', index.text)[1]))
        assert (settings["root"], settings["dashboard"]) == ("/own/", 'http://d/"><p>')
        assets = links(index, "/own/")
        for deep in ("/own/dc1/kv/app/main.js/edit", "/own/dc1/nodes/a%2Fb"):
            assert links(await agent.get(deep), f"/p{deep}") == [f"/p{path}" for path in assets]
        deepest = "/own" + "/a" * 10_000
        assert links(await agent.get(deepest), deepest) == assets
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


@pytest.mark.parametrize(
    ("ui_path", "root", "api"),
    [
        ("/ui/", "/c/ui/", "/v1/"),
        ("/", "/c/", "/v1/"),
        ("/c/ui/", "/c/ui/", "/c/v1/"),
        ("/c/", "/c/", "/c/v1/"),
    ],
)
async def test_a_path_prefix_leads_to_the_ui_and_the_api(ui_path, root, api):
    blocked = ("/v1/catalog",)
    async with MemoryAgent(
        ui=True, ui_path=ui_path, path_prefix="/c", blocked_prefixes=blocked
    ) as agent:
        assert (await agent.put("/c/v1/kv/a", b"1")).status == 200
        assert (await agent.get("/v1/kv/a?raw")).body == b"1"
        assert (await agent.get("/c/v1/catalog/nodes")).status == 403
        index = await agent.get(f"{root}dc1/services")
        assert f'"api":"{api}"' in html.unescape(index.text)
        asset = links(index, f"{root}dc1/services")[0]
        assert asset.startswith(root)
        assert "immutable" in (await agent.get(asset)).headers["Cache-Control"]
        for path in {"/c/", root[:-1]} - {root, "/c"}:
            assert urljoin(path, (await agent.get(path)).headers["Location"]) == root
        moved = await agent.get("/c/v1/kv//a?raw")
        assert urljoin("/c/v1/kv/x/a", moved.headers["Location"]) == "/c/v1/kv/a?raw"


@pytest.mark.parametrize("path", ["/", "/ui"])
async def test_a_browser_is_redirected_below_the_prefix_that_a_proxy_has_stripped(path):
    async with MemoryAgent(ui=True) as agent:
        reply = await agent.get(path, Accept="text/html,*/*")
    assert urljoin(f"/consul{path}", reply.headers["Location"]) == "/consul/ui/"
