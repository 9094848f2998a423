"""A proxy's registration and heartbeat."""

import asyncio
import json
import socket

import pytest

from lictor.connect.proxycfg.agent_api import AgentRefusal, Reply
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.admin import AdminFailed, serve_admin
from lictor.connect.sidecar.options import Registration
from lictor.connect.sidecar.registration import stay_registered
from lictor.raft.simulation.world import World
from lictor.runtime.system import SystemClock

pytestmark = pytest.mark.acceptance


class Agent:
    """Loses every registration at once, and so rejects every heartbeat."""

    def __init__(self):
        self.requests = []
        self.registered = asyncio.Event()

    async def request(self, method, path, query, *, body=b"", timeout):
        self.requests.append(path.removeprefix("/v1/agent/"))
        if path.startswith("/v1/agent/check/"):
            raise AgentRefusal(404, "unknown check")
        self.registered.set()
        return Reply(b"")


async def test_a_stopping_proxy_deregisters_and_does_not_register_again():
    agent = Agent()
    registration = Registration(id="p", name="p", service="web", address=Address("::", 1))
    staying = asyncio.ensure_future(stay_registered(agent, SystemClock(), registration))
    await agent.registered.wait()
    staying.cancel()
    await asyncio.wait([staying])
    assert agent.requests == ["check/pass/p-ttl", "service/register", "service/deregister/p"]


def test_a_successor_that_is_soon_replaced_itself_has_sent_a_heartbeat():
    agent = Agent()
    registration = Registration(id="p", name="p", service="web", address=Address("::", 1))

    async def serve(clock):
        began = clock.now()
        staying = asyncio.ensure_future(
            stay_registered(agent, clock, registration, lambda: 0.1 < clock.now() - began < 0.3)
        )
        await clock.sleep(1)
        staying.cancel()
        await asyncio.wait([staying])

    with World(seed=1) as world:
        world.run(serve(world.host("proxy").runtime.clock))
    assert agent.requests == ["check/pass/p-ttl", "service/register"]


async def test_a_service_identity_is_enough_to_register():
    class Restricted(Agent):
        async def request(self, method, path, query, *, body=b"", timeout):
            if body and json.loads(body)["Name"] not in {"web", "web-sidecar-proxy"}:
                raise AgentRefusal(403, "Permission denied")
            return await super().request(method, path, query, body=body, timeout=timeout)

    agent = Restricted()
    registration = Registration(id="p", name="web-proxy", service="web", address=Address("::", 1))
    staying = asyncio.ensure_future(stay_registered(agent, SystemClock(), registration))
    await asyncio.wait_for(agent.registered.wait(), 30)
    staying.cancel()
    await asyncio.wait([staying])
    assert "service/register" in agent.requests


async def test_an_admin_address_in_use_is_reported():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = Address("127.0.0.1", taken.getsockname()[1])
        with pytest.raises(AdminFailed, match=r"127.0.0.1:\d+: address already in use"):
            await serve_admin(address, None, None)
