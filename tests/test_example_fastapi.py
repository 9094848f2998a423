"""``examples/fastapi_service.py``, run as a user would."""

import asyncio
import os
import subprocess
import sys

import httpx
import pytest
from fastapi import FastAPI, Request
from support.markdown import ROOT
from support.polling import wait_for
from support.processes import MESH, new_agent

from lictor.client import AsyncClient, Check
from lictor.connect.client import MeshFailure, MeshTransport, caller, join, serve_asgi

EXAMPLE = ROOT / "examples/fastapi_service.py"

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    agent = new_agent(tmp_path_factory.mktemp("example"), name="example", arguments=[MESH])
    agent.start()
    yield agent
    agent.stop()


def passing(agent, service):
    return [each["Service"] for each in agent.get(f"/v1/health/connect/{service}?passing")]


async def test_the_service_serves_calls_and_leaves(agent):
    stock = FastAPI()

    @stock.get("/items/{item}")
    async def count(item: int, request: Request) -> int:
        return item * 2 if caller(request.scope).service == "orders" else 0

    reads = [{"Action": "allow", "HTTP": {"PathRegex": "/(orders|stock)/[0-9]+"}}]
    deny = {"Action": "deny", "HTTP": {"PathPrefix": "/"}}
    sources = [{"Name": "shop", "Permissions": [*reads, deny]}]
    async with AsyncClient(agent.address) as admin:
        for entry in (
            {"Kind": "service-defaults", "Name": "orders", "Protocol": "http"},
            {"Kind": "service-intentions", "Name": "orders", "Sources": sources},
        ):
            await admin.http.request("PUT", "/v1/config", body=entry)
    command = [sys.executable, "-W", "error", EXAMPLE]
    environment = os.environ | {"CONSUL_HTTP_ADDR": agent.address}
    service = await asyncio.create_subprocess_exec(
        *command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    try:
        async with (
            join("stock", agent.url) as stock_mesh,
            join("shop", agent.url) as shop,
            httpx.AsyncClient(transport=MeshTransport(shop), timeout=30) as client,
        ):
            listener = await serve_asgi(stock_mesh, stock, "127.0.0.1", 0)
            await stock_mesh.register(listener.address[1], address="127.0.0.1")
            (found,) = await asyncio.to_thread(wait_for, "orders", lambda: passing(agent, "orders"))
            assert found["Tags"] == ["v1"]
            order = await client.get("http://orders.mesh/orders/7")
            assert order.json() == {"number": 7, "read_by": "shop"}
            assert (await client.get("http://orders.mesh/stock/21")).json() == 42
            assert (await client.get("http://orders.mesh/docs")).status_code == 403
            service.terminate()
            printed, _ = await asyncio.wait_for(service.communicate(), 20)
    finally:
        if service.returncode is None:
            service.kill()
            await service.communicate()
    assert (service.returncode, printed) == (0, b"")
    assert agent.get("/v1/agent/services") == {}


async def test_a_registration_has_its_fields_and_returns_when_the_agent_forgets_it(agent):
    async with AsyncClient(agent.address) as client, join("cart", client) as mesh:
        with pytest.raises(MeshFailure, match="400"):
            await mesh.register(9000, checks=[{"TCP": agent.address}])  # it has no interval
        await mesh.register(9000, ttl=0.3, meta={"version": "1"})
        checks = [Check(tcp=agent.address, interval=1)]
        await mesh.register(9000, ttl=0.9, checks=checks, tags=["a"], meta={"version": "2"})
        await client.agent.deregister("cart-native-9000")
        found = await asyncio.to_thread(wait_for, "it", lambda: agent.get("/v1/agent/services"))
        cart = found["cart-native-9000"]
        assert (cart["Tags"], cart["Meta"]) == (["a"], {"version": "2"})
        assert {each["Type"] for each in agent.get("/v1/agent/checks").values()} == {"tcp", "ttl"}
    assert agent.get("/v1/agent/services") == {}


async def test_instances_with_one_port_are_told_apart_by_their_addresses(agent):
    def addresses():
        return {each["Address"] for each in agent.get("/v1/agent/services").values()}

    async with join("cart", agent.url) as first:
        await first.register(8443, address="127.0.0.2")
        async with join("cart", agent.url) as second:
            await second.register(8443, address="127.0.0.3")
            await second.register(8443, address="127.0.0.2")  # as with reuse_port
            assert addresses() == {"127.0.0.2", "127.0.0.3"}
        assert addresses() == {"127.0.0.2"}
