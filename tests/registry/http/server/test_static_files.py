from __future__ import annotations

import pytest
from acceptance.memory_server import MemoryAgent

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


async def test_without_pages_there_are_links():
    async with MemoryAgent(ui=True) as agent:
        reply = await agent.get("/ui/")
    assert reply.status == 200
    assert "/v1/catalog/services?pretty" in reply.text
