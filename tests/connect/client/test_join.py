"""Joining and leaving the mesh."""

from __future__ import annotations

import asyncio
import logging

import anyio
import pytest
import structlog
from aiohttp import web
from support.mesh.native_services import Authority, agent_of, leaf_path

from lictor.connect.client import Mesh, NotReady, join, serve_asgi
from lictor.connect.proxycfg.agent_api import AgentRefusal
from lictor.runtime.system import system_runtime

DEREGISTER = "/v1/agent/service/deregister/api-native-80"


@pytest.fixture
async def agent(tmp_path_factory):
    """A scripted agent behind the Unix socket ``agent.url``."""
    agent = agent_of("api", Authority())
    for path in ("/v1/agent/service/register", DEREGISTER):
        agent.set(path, None)

    async def answer(request):
        try:
            reply = await agent.request(request.method, request.path, request.query, timeout=5)
        except AgentRefusal as refusal:
            return web.Response(status=refusal.status, text=str(refusal))
        return web.Response(body=reply.body, headers={"X-Consul-Index": reply.index})

    runner = web.ServerRunner(web.Server(answer, handler_cancellation=True))
    await runner.setup()
    path = tmp_path_factory.mktemp("s") / "s"
    await web.UnixSite(runner, str(path)).start()
    agent.url = f"unix://{path}"
    yield agent
    await runner.cleanup()


async def test_cleanup_completes_under_repeated_cancellation_and_deregisters_first(agent):
    seen = []

    async def end():
        await asyncio.sleep(0)
        seen.extend(request for request, _ in agent.requests)

    with anyio.CancelScope() as scope:
        async with join("api", agent.url) as mesh:
            await mesh.register(80)
            mesh.on_close(end)
            scope.cancel()
            await asyncio.Event().wait()
    assert scope.cancelled_caught
    assert f"PUT {DEREGISTER}" in seen


async def test_a_denied_token_fails_at_once_and_logs_nothing_to_stdout(agent, capsys, caplog):
    agent.set(leaf_path("api"), AgentRefusal(403, "Permission denied"))
    before = structlog.get_config()
    structlog.reset_defaults()
    try:
        with pytest.raises(NotReady, match="Permission denied"):
            async with asyncio.timeout(5), join("api", agent.url):
                pass
        assert not structlog.is_configured()
    finally:
        structlog.configure(**before)
    assert capsys.readouterr().out == ""
    assert ("lictor.mesh", logging.WARNING) in [each[:2] for each in caplog.record_tuples]


async def test_an_application_must_be_callable(agent):
    with pytest.raises(TypeError):
        await serve_asgi(Mesh(agent, "api", runtime=system_runtime()), "x:app", "127.0.0.1", 0)
