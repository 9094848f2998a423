"""Against a server on loopback. The auth methods' tests cover TLS and downgrades."""

import asyncio
import gzip

import pytest
from aiohttp import web

from lictor.runtime.http_client import (
    RequestFailed,
    ResponseTooLarge,
    open_response,
    read_body,
    read_prefix,
)

ZIPPED = gzip.compress(b"text")


async def respond(request):
    if request.path == "/moved":
        return web.Response(status=307, headers={"Location": "/echo"}, text="moved")
    if request.path == "/gzip":
        return web.Response(body=ZIPPED, headers={"Content-Encoding": "gzip"})
    if request.path == "/echo":
        return web.Response(text=f"{request.headers.get('Content-Type')} {await request.text()}")
    response = web.StreamResponse()
    await response.prepare(request)
    await response.write(b"12345")
    await asyncio.sleep(30)  # cancelled when the client disconnects
    return response


@pytest.fixture
async def fetch():
    runner = web.ServerRunner(web.Server(respond, handler_cancellation=True))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()

    async def fetch(path, *, read=read_body, max_bytes=100, timeout=20, **options):
        url = f"http://127.0.0.1:{runner.addresses[0][1]}{path}"
        async with open_response("POST", url, timeout=timeout, tls=None, **options) as response:
            return await read(response, max_bytes)

    yield fetch
    await runner.cleanup()


async def test_the_size_limit_applies_before_the_body_ends(fetch):
    assert await fetch("/moved", max_bytes=5) == b"moved"
    assert await fetch("/stalls", read=read_prefix, max_bytes=4) == b"1234"
    with pytest.raises(ResponseTooLarge):
        await fetch("/stalls", max_bytes=4)


async def test_the_timeout_covers_the_body(fetch):
    with pytest.raises(RequestFailed, match="timed out") as failure:
        await fetch("/stalls", timeout=0.05)
    assert isinstance(failure.value.__cause__, TimeoutError)


async def test_redirects_are_off_by_default_and_nothing_is_decompressed(fetch):
    assert await fetch("/moved", data=b"a") == b"moved"
    assert await fetch("/moved", data=b"a", redirects="no downgrade") == b"None a"
    assert await fetch("/gzip") == ZIPPED


async def test_a_json_body_has_its_content_type(fetch):
    assert await fetch("/echo", json=[1]) == b"application/json [1]"
