"""Counted flows on their way to the agent."""

from __future__ import annotations

import asyncio
import json

from support.mesh.agent import LoopClock, ScriptedAgent, in_virtual_time

from lictor.connect.intentions.flows import Flows
from lictor.connect.proxy.parent.flow_reporter import BATCH, PATH, report_flows, report_once
from lictor.connect.proxycfg.agent_api import AgentRefusal


def noted(flows, count, source="web"):
    for _ in range(count):
        flows.note(source, "db", now=1, allowed=True)


def reports(agent):
    return [json.loads(body) for _, body in agent.writes]


def played(story, *, answer=True):
    agent, flows = ScriptedAgent(), Flows()
    agent.set(PATH, answer)

    async def main():
        task = asyncio.create_task(report_flows(agent, LoopClock(), flows, every=10.0))
        await story(agent, flows)
        task.cancel()

    in_virtual_time(main)
    return agent, flows


def test_only_pending_flows_are_reported():
    async def story(_, flows):
        noted(flows, 3)
        await asyncio.sleep(25)
        noted(flows, 2)
        await asyncio.sleep(25)

    agent, _ = played(story)
    assert [[one["Count"] for one in report] for report in reports(agent)] == [[3], [2]]


def test_unsent_flows_are_reported_later():
    async def story(agent, flows):
        noted(flows, 3)
        agent.leave()
        await asyncio.sleep(15)
        noted(flows, 1)
        agent.come_back()
        await asyncio.sleep(10)

    agent, flows = played(story)
    assert reports(agent)[-1][0]["Count"] == 4
    assert len(flows) == 0


def test_an_agent_that_takes_no_reports_is_sent_no_more():
    async def story(_, flows):
        noted(flows, 1)
        await asyncio.sleep(15)
        noted(flows, 1)
        await asyncio.sleep(15)

    agent, _ = played(story, answer=AgentRefusal(404, "no such thing"))
    assert len(agent.writes) == 1


def test_a_rejected_batch_is_dropped_and_the_rest_reported():
    async def main():
        agent, flows = ScriptedAgent(), Flows()
        agent.set(PATH, AgentRefusal(500, "no flow"))
        for number in range(BATCH + 1):
            noted(flows, 1, source=f"s{number}")
        assert await report_once(agent, flows)
        assert len(agent.writes) == 2
        assert len(flows) == 0

    in_virtual_time(main)
