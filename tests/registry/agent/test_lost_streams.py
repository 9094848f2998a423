"""The health of a proxy whose Envoy has lost its stream, in virtual time."""

import asyncio
import socket
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path
from types import SimpleNamespace

import pytest

from lictor.connect.listener_claims import ListenerClaim
from lictor.runtime.tasks import cancel_and_wait

from .builders import SECOND, service
from .harness import AgentHarness

STREAM = SimpleNamespace(proxy_id="proxy")


@asynccontextmanager
async def following(harness):
    streams = harness.agent.lost_streams
    task = asyncio.create_task(streams.run())
    try:
        yield streams
    finally:
        await cancel_and_wait(task)


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def health(harness):
    return harness.agent.local.health_of("proxy")[0]


async def test_a_proxy_is_critical_from_the_end_of_its_lease_until_it_is_back():
    async with AgentHarness(data_dir=Path("/data")) as w:
        await w.agent.register_service(service(Name="proxy"))
        async with following(w) as streams:
            streams.lost(STREAM, expires=w.clock.now() + 60)
            assert not list(streams.statuses())
            await w.clock.advance(55)
            assert (health(w), list(streams.statuses())) == ("passing", [STREAM])
            streams.renewed("proxy", 60)
            await w.clock.advance(55)
            assert health(w) == "passing"
            await w.clock.advance(10)
            assert health(w) == "critical"
        await w.restart()
        async with following(w) as streams:
            await w.clock.advance(100)
            assert health(w) == "critical"
            streams.forget("proxy")
            assert health(w) == "passing"


@pytest.mark.parametrize("is_lost", [True, False])
async def test_a_lease_ends_on_time_across_restarts_of_the_agent(is_lost):
    async with AgentHarness(data_dir=Path("/data")) as w:
        await w.agent.register_service(service(Name="proxy"))
        async with following(w) as streams:
            if is_lost:
                streams.lost(STREAM, expires=w.clock.now() + 325)
            else:
                streams.connected("proxy", lease=200)
            await w.clock.advance(125)
        for seconds, expected in ((100, "passing"), (60, "passing"), (45, "critical")):
            await w.restart()
            async with following(w):
                await w.clock.advance(seconds)
                assert health(w) == expected


@pytest.mark.parametrize("case", ["no lease", "reconnects", "built-in"])
async def test_a_restart_of_the_agent_fails_no_working_proxy(case):
    async with AgentHarness(data_dir=Path("/data")) as w:
        await w.agent.register_service(service(Name="proxy"))
        async with following(w) as streams:
            streams.connected("proxy", lease=inf if case == "no lease" else 5)
            await w.clock.advance(20)
        await w.restart()
        async with following(w) as streams:
            await w.clock.advance(20)
            assert health(w) == "passing"
            if case == "reconnects":
                streams.connected("proxy", lease=5)
            elif case == "built-in":
                claim = ListenerClaim(proxy_id="proxy", service="web", network="", listeners=())
                await w.agent.proxy_listeners.claim(claim, token="")
            await w.clock.advance(60)
            assert health(w) == "passing"


async def test_a_proxy_that_has_stopped_or_is_deregistered_is_forgotten(closed_port):
    async with AgentHarness() as w, following(w) as streams:
        listening = {"TCP": f"127.0.0.1:{closed_port}", "Interval": 10_000 * SECOND}
        await w.agent.register_service(service(Name="proxy", Check=listening))
        await w.clock.advance(60)
        w.agent.local.report("service:proxy", "critical", "refused", now=w.clock.now())
        for stream in (STREAM, SimpleNamespace(proxy_id="gone")):
            streams.lost(stream, expires=0)
        await w.clock.advance(2)
        assert not list(streams.statuses())
        assert list(w.agent.checks()) == ["service:proxy"]
