"""The client agents' last reports, in the leader's memory: one of bounded size for each member."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.registry.errors import InvalidRequest, Unavailable
from lictor.registry.membership.events import MemberChange, MemberEvent
from lictor.registry.model.agent_health import MAX_REPORT_BYTES, report_interval
from lictor.registry.model.operator.agents import AgentReport, ReportAgent
from lictor.registry.model.server_tags import is_outdated
from lictor.runtime.interfaces import Clock

MISSED: Final = 3
"""Intervals after which a report is outdated, and an agent without one is silent."""

MAX_DETAILED: Final = 64
"""Agents in one list whose conditions keep their fields."""


@dataclass(slots=True)
class _Client:
    is_outdated: bool
    joined_at: float
    report: ReportAgent | None = None
    reported_at: float = -inf
    denied_at: float = -inf


class AgentReports:
    """Follows the live client agents, and stores what they report while this server leads."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._clients: dict[str, _Client] = {}

    def note(self, event: MemberEvent) -> None:
        """Handle a change of a LAN member."""
        name, tags = event.member.name, event.member.tags
        outdated = is_outdated(tags)
        known = self._clients.get(name)
        if event.change is MemberChange.UPDATE and (known is None or known.is_outdated == outdated):
            return
        if event.change in {MemberChange.JOIN, MemberChange.UPDATE} and tags.get("role") == "node":
            self._clients[name] = _Client(outdated, self._clock.now())
        else:
            self._clients.pop(name, None)

    def add(self, report: ReportAgent) -> None:
        """Store an authorized report.

        Raises:
            InvalidRequest: it is too large.
            Unavailable: its node is no live client agent, as far as this server knows.
        """
        if len(msgspec.msgpack.encode(report)) > MAX_REPORT_BYTES:
            raise InvalidRequest(f"an agent's report has at most {MAX_REPORT_BYTES} bytes")
        client = self._clients.get(report.node)
        if client is None:
            raise Unavailable("the node is not a live client agent")
        if report.is_empty:
            client.denied_at = self._clock.now()
        else:
            client.report, client.reported_at = report, self._clock.now()

    def listed(self, *, leading_for: float) -> list[AgentReport]:
        """Every live client agent by name; this server has led for ``leading_for`` seconds."""
        found = [self._state(name, leading_for) for name in sorted(self._clients)]
        detailed = 0
        for position, each in enumerate(found):
            if each.health is not None and each.health.conditions:
                detailed += 1
                if detailed > MAX_DETAILED:
                    bare = tuple(replace(one, detail="") for one in each.health.conditions)
                    found[position] = replace(each, health=replace(each.health, conditions=bare))
        return found

    def _state(self, name: str, leading_for: float) -> AgentReport:
        client, now = self._clients[name], self._clock.now()
        interval = report_interval(len(self._clients))
        timeout, age = MISSED * interval, now - client.reported_at
        # anybody can claim a denial, so that cannot hide a report that is on time
        is_denied = client.reported_at < client.denied_at > now - timeout
        if is_denied and age > 1.5 * interval:
            return AgentReport(node=name, state="denied")
        if client.is_outdated:
            return AgentReport(node=name, state="older")
        if client.report is not None and age <= timeout:
            check, health = client.report.self_check, client.report.health
            measured = health.measured if health else None
            offset = measured.wall + age - self._clock.wall() if measured else None
            return AgentReport(
                node=name, state="reported", self_check=check, health=health, clock_offset=offset
            )
        is_new = min(leading_for, now - client.joined_at) <= timeout
        return AgentReport(node=name, state="pending" if is_new else "silent")
