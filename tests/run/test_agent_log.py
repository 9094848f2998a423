"""What the proxy of a node's containers logs about its agent."""

import asyncio
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs
from support.mesh.agent import LoopClock, ScriptedAgent, in_virtual_time

from lictor.client.core.outage import Outage
from lictor.client.errors import Unreachable, refusal
from lictor.connect.proxycfg.agent_api import AgentRefusal, Credential
from lictor.connect.proxycfg.shared_agent import ProxyAgent, SharedAgent
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.run.container.agent_log import CLIENT_LOG, ContainerFailures, log_outages

CONTAINERS = ("web", "db", "cache")


class Agent(ScriptedAgent):
    async def request(self, *arguments, token, **options):
        return await super().request(*arguments, **options)


@pytest.fixture(autouse=True)
def no_lasting_filter(monkeypatch):
    monkeypatch.setattr(CLIENT_LOG, "filters", [])


@asynccontextmanager
async def proxy():
    agent, clock, tokens = Agent(), LoopClock(), SimpleNamespace(credential=Credential)
    tokens.refused = lambda: None
    log_outages(shared := SharedAgent(agent, clock, 64))
    async with asyncio.TaskGroup() as group:
        feeds = [
            ConfigWatcher(
                ProxyAgent(shared, tokens),
                clock,
                Random(name),
                name,
                lambda _: None,
                on_status=ContainerFailures().log,
            )
            for name in CONTAINERS
        ]
        agent.set("/v1/agent/connect/ca/roots", {"Roots": []})
        tasks = [group.create_task(feed.run()) for feed in feeds]
        yield agent
        for task in tasks:
            task.cancel()


def test_each_outage_has_one_line_at_its_beginning_and_one_at_its_end():
    async def main():
        async with proxy() as agent:
            await asyncio.sleep(5)
            with capture_logs() as lines:
                for _ in range(2):
                    agent.leave()
                    await asyncio.sleep(20)
                    agent.come_back()
                    await asyncio.sleep(20)
        events = [line["event"] for line in lines if line["event"].startswith("agent")]
        assert events == ["agent lost", "agent reached again"] * 2

    in_virtual_time(main)


def test_a_refusal_that_follows_an_outage_is_logged_for_its_container():
    async def main():
        with capture_logs() as lines:
            async with proxy() as agent:
                agent.leave()
                agent.set("/v1/agent/service/db", AgentRefusal(403, "Permission denied"))
                await asyncio.sleep(20)
                agent.come_back()
                await asyncio.sleep(20)
        failed = [line["question"] for line in lines if line["event"] == "agent request failed"]
        assert failed == ["/v1/agent/service/db"]

    in_virtual_time(main)


def test_a_heartbeat_logs_only_its_refusals(caplog):
    log_outages(SharedAgent(Agent(), LoopClock(), 64))
    for error in (Unreachable("no socket"), refusal(500, "broken", {})):
        next(Outage("heartbeat of web").pause(error))
    (line,) = caplog.messages
    assert "broken" in line
