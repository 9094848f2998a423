"""The leader's table of reports follows the members, and its list stays small."""

from types import SimpleNamespace

import msgspec

from lictor.registry.cluster.agent_reports import MAX_DETAILED, AgentReports
from lictor.registry.membership.events import MemberChange, MemberEvent
from lictor.registry.model.agent_health import AgentHealth, LoggedCondition, report_interval
from lictor.registry.model.operator.agents import ReportAgent, SelfCheck
from lictor.registry.model.server_tags import FORMAT

AGENTS = 5000


def event(change, name):
    return MemberEvent(change, SimpleNamespace(name=name, tags={"role": "node", FORMAT: "13"}))


def test_thousands_of_agents_with_one_fault():
    clock = SimpleNamespace(now=lambda: 0.0)
    table, names = AgentReports(clock), [f"node-{number}" for number in range(AGENTS)]
    logged = LoggedCondition(message="stuck", is_error=True, lines=9, seconds=40, detail="x" * 240)
    for name in names:
        table.note(event(MemberChange.JOIN, name))
        table.add(ReportAgent(name, SelfCheck(), AgentHealth(conditions=(logged,))))
    listed = table.listed(leading_for=0)
    assert sum(bool(each.health.conditions[0].detail) for each in listed) == MAX_DETAILED
    assert len(msgspec.msgpack.encode(listed)) < 128 * AGENTS

    clock.now = lambda: 2 * report_interval(AGENTS)
    assert {each.state for each in table.listed(leading_for=1e6)} == {"reported"}
    clock.now = lambda: 4 * report_interval(AGENTS)
    assert {each.state for each in table.listed(leading_for=1e6)} == {"silent"}
    for name in names:
        table.note(event(MemberChange.FAILED, name))
    assert table.listed(leading_for=1e6) == []
