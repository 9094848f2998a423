"""The metrics proxy forwards only what it is configured to."""

import asyncio
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from support.memory_server import MemoryAgent

from lictor.daemon import options
from lictor.registry.errors import InvalidConfig
from lictor.registry.http.routing import metrics_proxy

from ...config_builders import config

PROXY = "/v1/internal/ui/metrics-proxy"
QUERY = f"{PROXY}/api/v1/query"


def configured(text):
    return options.metrics_server(config(f"ui_config {{ metrics_proxy {{ {text} }} }}"))


@pytest.fixture
async def way():
    """An agent, what the server behind it was ``asked``, and the ``answers`` that it will give."""
    asked, answers = asyncio.Queue(), asyncio.Queue()

    async def handle(request):
        asked.put_nowait(request)
        return await answers.get()

    async with RawTestServer(handle) as server:
        settings = f'base_url = "{server.make_url("/base/")}" '
        settings += 'add_headers = [{ name = "X-Key" value = "ours" }]'
        async with MemoryAgent(metrics_server=configured(settings)) as agent:
            yield SimpleNamespace(agent=agent, asked=asked, answer=answers.put_nowait)


async def test_query_and_configured_headers_are_forwarded_without_the_token(way):
    way.answer(web.json_response(text="{broken", status=422))
    sent = dict.fromkeys(("X-Consul-Token", "Authorization", "Cookie", "X-Key"), "secret")
    got = await way.agent.get(
        f"{QUERY}?query=a%2Bb+%26%2541&token=secret;%74oken=secret&pretty", **sent
    )
    assert (got.status, got.body) == (422, b"{broken")
    asked = way.asked.get_nowait()
    assert (asked.path, dict(asked.query)) == (
        "/base/api/v1/query",
        {"query": "a+b &%41", "pretty": ""},
    )
    assert asked.headers["X-Key"] == "ours"
    assert "secret" not in str(asked.raw_headers)


async def test_html_and_cookies_are_not_returned(way):
    way.answer(
        web.Response(text="<script>", content_type="text/html", headers={"Set-Cookie": "a=b"})
    )
    headers = str((await way.agent.get(QUERY)).headers).lower()
    assert "text/plain" in headers
    assert "cookie" not in headers


async def test_only_allowlisted_paths_are_requested(way):
    for rest in (
        "/",
        "x",
        "/../admin",
        "/%2e%2e/admin",
        "/%252e%252e/admin",
        "%3Fx",
        ";x",
        "%5C..",
    ):
        assert (await way.agent.get(QUERY + rest)).status in {301, 403}
    assert (await way.agent.put(QUERY)).status == 405
    assert way.asked.empty()


async def test_redirects_and_oversized_responses_are_refused(way):
    way.answer(web.Response(status=302, headers={"Location": "/admin"}))
    way.answer(web.Response(body=bytes(metrics_proxy.MAX_BYTES + 1)))
    assert [(await way.agent.get(QUERY)).status for _ in range(2)] == [502, 502]
    assert way.asked.qsize() == 2


async def test_upstream_requests_are_limited_and_time_out(way, monkeypatch):
    monkeypatch.setattr(metrics_proxy, "MAX_ACTIVE", 1)
    first = asyncio.ensure_future(way.agent.get(QUERY))
    await way.asked.get()
    refused = await way.agent.get(QUERY)
    assert (refused.status, refused.headers["Retry-After"]) == (429, "1")
    way.answer(web.Response())
    assert (await first).status == 200
    monkeypatch.setattr(metrics_proxy, "TIMEOUT", 0.02)
    assert [(await way.agent.get(QUERY)).status for _ in range(2)] == [502, 502]


@pytest.mark.parametrize(
    ("settings", "status"), [("", 404), ('base_url = "http://x" path_allowlist = ["/other"]', 403)]
)
async def test_only_the_configured_provider_is_proxied(settings, status):
    async with MemoryAgent(metrics_server=configured(settings)) as agent:
        assert (await agent.get(QUERY)).status == status


@pytest.mark.parametrize(
    "settings",
    [
        'base_url = "file:///x"',
        'base_url = "http://x?y"',
        'path_allowlist = ["x"]',
        'add_headers = [{ name = "x" }]',
        r'add_headers = [{ name = "x" value = "a\nb" }]',
    ],
)
def test_settings_that_cannot_work_are_refused(settings):
    with pytest.raises(InvalidConfig, match=settings.split()[0]):
        configured(settings)
