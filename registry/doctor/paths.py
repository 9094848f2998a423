"""The failing paths in the agents' reports, in words."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from lictor.registry.limits.budget import metered
from lictor.registry.model.agent_health import FailingPath, Measurements

from .facts import Facts, Unknown

MAX_DESCRIBED: Final = 3


def measurements(facts: Facts) -> Iterator[tuple[str, Measurements]]:
    """Those of each agent that has reported any."""
    for report in () if isinstance(facts.agents, Unknown) else metered(facts.agents):
        if report.health is not None and report.health.measured is not None:
            yield report.node, report.health.measured


def latest_by_peer(facts: Facts, port: str) -> dict[str, tuple[str, FailingPath]]:
    """For each member, the agent that has last failed to reach its ``port``, and how."""
    found = ((node, it) for node, each in measurements(facts) for it in each.paths if not it.is_udp)
    latest_last = sorted(found, key=lambda each: -each[1].age)
    return {it.peer: (node, it) for node, it in latest_last if it.port == port and it.peer}


def unjoined_wan_addresses(reports: Iterable[tuple[str, Measurements]]) -> str:
    """What servers have seen at the WAN addresses where gossip knows no live member."""
    found = (
        describe(node, path)
        for node, each in reports
        for path in each.paths
        if path.is_wan and not path.is_alive
    )
    return "; ".join(islice(found, MAX_DESCRIBED))


def describe(node: str, path: FailingPath) -> str:
    """What the agent ``node`` has seen."""
    port = "WAN gossip" if path.is_wan else path.port
    target = f"the {port} port of {path.peer or 'an agent'} at {path.address}"
    if path.is_udp:
        return f"{node} gets no answer over UDP from {target}, although that agent is alive"
    if path.is_stalled:
        return f"{node} connects to {target}, but no answer arrives"
    return f"{node} cannot connect to {target}: {path.error}"


def advice(path: FailingPath) -> str:
    """What to look at, for a peer that is known to run."""
    if path.is_udp:
        return (
            "Open the gossip port for UDP in both directions between the two hosts. Until then, "
            "events and news of failures spread slowly."
        )
    if path.is_stalled:
        return (
            "The port is open. Check that packets of full size pass in both directions (the MTU, "
            "see docs/guides/production.md), and that the agent there is not frozen or overloaded."
        )
    if "certificate" in path.error.lower():
        return "Compare the clocks of both hosts with the true time, and then their certificates."
    return "Check the route and the firewalls between the two hosts, and read both agents' logs."
