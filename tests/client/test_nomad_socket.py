"""Nomad relays a socket in a task's folder to the agent's HTTPS port."""

import asyncio
import ssl

import pytest
import trustme
from aiohttp import web

from lictor.client import AsyncClient, Client


@pytest.mark.parametrize(
    ("path", "has_tls"), [("alloc/tmp/consul_http.sock", True), ("agent.sock", False)]
)
async def test_only_nomads_socket_is_reached_with_tls(tmp_path, monkeypatch, path, has_tls):
    async def answer(_):
        return web.json_response("leader")

    monkeypatch.chdir(tmp_path)
    (tmp_path / "alloc/tmp").mkdir(parents=True)
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("localhost").configure_cert(context)
    ca.cert_pem.write_to_path("ca.pem")
    monkeypatch.setenv("CONSUL_HTTP_SSL", "true")
    monkeypatch.setenv("CONSUL_CACERT", "ca.pem")
    await (runner := web.ServerRunner(web.Server(answer))).setup()
    try:
        await web.UnixSite(runner, path, ssl_context=context if has_tls else None).start()
        with Client(f"unix://{path}") as client:
            response = await asyncio.to_thread(client.http.get, "/v1/status/leader")
            assert response.value() == "leader"
        async with AsyncClient(f"unix://{path}") as other:
            assert (await other.http.request("GET", "/v1/status/leader")).value() == "leader"
    finally:
        await runner.cleanup()
